//! The application's handle to a replicated state machine.

use std::{borrow::Borrow, fmt, marker::PhantomData, sync::Arc, time::Duration};

use super::{call::Session, pending::Pending, read::Reader};
use crate::{
    client::{
        error::CallError,
        queue::{CloseBarrier, RequestQueue, command::Command, fifo::Submitter},
        route::GroupRoute,
    },
    connection::{ConnectionPool, GroupRef, Preference},
    env::{self, sync::Mutex},
    group::GroupId,
    node::Consistency,
    protocol::Reply,
    replica::ReadOptions,
    sessions::{SessionOptions, SystemCommand},
    state::{self, State},
};

/// A handle to the replicated state machine of the main group or a [named group](crate::Server::group).
///
/// [`Server`](crate::Server) and [`Client`](crate::Client) dereference to the main group's handle, and their
/// `group` method provides the others. All handles have the same methods and guarantees. Requests are served
/// by the local replica if there is one, and by other servers otherwise. A server's handles are
/// [`LocalGroup`](crate::LocalGroup)s, which add the methods that need a replica.
///
/// | you want to | blocking | returns a [`Pending`] |
/// |---|---|---|
/// | change the state | [`call`](Self::call) | [`call_async`](Self::call_async) |
/// | read it with a query | [`query`](Self::query) | [`query_async`](Self::query_async) |
/// | wait until the answer to a query changes | [`watch`](Self::watch) | [`watch_async`](Self::watch_async) |
/// | read it with a closure | [`read`](Self::read) | [`read_async`](Self::read_async) |
///
/// All reads are linearizable unless you choose [another consistency level](Self::with_consistency). The commands
/// of a handle and its clones are applied in the order of submission. On an [`ordered`](Self::ordered) handle, reads
/// keep their place too.
///
/// Closures run in this process, so without a local replica a server **sends the entire state** for each
/// read. That is fine for small states and for tools. For a query, the server sends only the answer.
///
/// An [`Admin`](crate::admin::Admin) moves and repairs groups.
///
/// Clones refer to the same group, and can be used by many threads. Dropping them does not stop the group.
/// When the last one is dropped, their session (`docs/guide/limits.md`) is closed.
pub struct Group<S> {
    route: Arc<GroupRoute>,
    session: Arc<Session>,
    /// Shared by all handles of a [`Client`](crate::Client). It must be dropped after the session.
    barrier: Option<Arc<CloseBarrier>>,
    pub(crate) timeout: Duration,
    reads: ReadOptions,
    /// Whether all reads go to the first responding server instead of the leader.
    reads_from_followers: bool,
    submitter: Arc<Submitter>,
    state: PhantomData<fn() -> S>,
}

impl<S: State> Group<S> {
    pub(crate) fn new(route: GroupRoute, timeout: Duration, barrier: Option<Arc<CloseBarrier>>) -> Self {
        let route = Arc::new(route);
        let queue = RequestQueue::new(Arc::clone(&route) as _, SessionOptions::default(), barrier.as_deref());
        Self {
            route,
            session: Arc::new(Session { queue }),
            barrier,
            timeout,
            reads: ReadOptions { consistency: Consistency::Linearizable, in_background: false },
            reads_from_followers: false,
            submitter: Arc::default(),
            state: PhantomData,
        }
    }

    /// Returns a handle to the named group `name`, which uses the same connections and options.
    pub(crate) fn sibling<T: State>(&self, name: String) -> Group<T> {
        let route = GroupRoute::of_client(GroupRef::new(name, None), Arc::clone(self.pool()));
        let group = Group {
            reads: self.reads,
            reads_from_followers: self.reads_from_followers,
            ..Group::new(route, self.timeout, self.barrier.clone())
        };
        if self.submitter.fifo().is_some() { group.ordered() } else { group }
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        let is_ordered = self.submitter.fifo().is_some();
        let (consistency, min_index) = match self.reads.consistency {
            Consistency::Local if is_ordered => (Consistency::Sequential, None),
            Consistency::AtLeast(index) if is_ordered && self.session.queue.watermark.has_seen(index) => {
                (Consistency::Linearizable, None)
            }
            Consistency::AtLeast(index) if is_ordered => (Consistency::Sequential, Some(index)),
            consistency => (consistency, None),
        };
        let options = ReadOptions { consistency, ..self.reads };
        // A read that any replica can serve goes to the nearest one.
        let prefers_leader = (options.needs_leader() || min_index.is_some()) && !self.reads_from_followers;
        let preference = if prefers_leader { Preference::Leader } else { Preference::First };
        Reader { queue: &self.session.queue, options, preference, submitter: &self.submitter, min_index }
    }

    pub(crate) fn pool(&self) -> &Arc<ConnectionPool> {
        &self.route.remote.pool
    }

    /// Returns a handle whose blocking methods give up after `timeout`. Default: 10 seconds.
    /// [`Duration::MAX`] disables the timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle that reads at the given consistency level. Default: [`Consistency::Linearizable`].
    ///
    /// Stale reads are cheaper and do not need a leader. Without a local replica, they go to the first server
    /// in the client's [address list](crate::Client::builder) for as long as that server keeps up, so list
    /// the nearest server first.
    ///
    /// ```no_run
    /// # use quorate::{Consistency, Replicated, Server, client::CallError};
    /// # fn example<R: Replicated>(server: &Server<R>) -> Result<(), CallError> {
    /// let copy = server.with_consistency(Consistency::Local).read(|state| state.clone())?;
    /// # drop(copy);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { reads: ReadOptions { consistency, ..self.reads }, ..self.clone() }
    }

    /// Returns a handle for slow reads. The replica clones its state and reads the clone on another thread,
    /// so the read does not block commands. This works for both closures and queries, and does not weaken
    /// consistency.
    ///
    /// Cloning the state does block commands, so keep a [large state](crate::node::typed#large-states) in
    /// persistent maps. An [on-disk state machine](crate::state::OnDiskStateMachine) is always read in the
    /// background, through its views. A server runs up to 16 background reads concurrently and queues the
    /// rest.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate::{Replicated, Server, client::CallError};
    /// # fn example<R: Replicated>(server: &Server<R>, yearly_report: fn(&R) -> String) -> Result<(), CallError> {
    /// let reports = server.with_background_reads().with_timeout(Duration::from_secs(60));
    /// let report = reports.read(yearly_report)?;
    /// # drop(report);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_background_reads(&self) -> Self {
        Self { reads: ReadOptions { in_background: true, ..self.reads }, ..self.clone() }
    }

    /// Returns a handle that sends reads to the first responding server in the client's address list instead
    /// of the leader, regardless of consistency level. Use it with the address of a [read
    /// replica](crate::ServerBuilder::learner).
    ///
    /// Follower reads keep their guarantees, because the server asks the leader for a read index (thesis
    /// §6.4), at the cost of one extra round trip. A server's own handle always reads from the local replica.
    #[must_use]
    pub fn with_follower_reads(&self) -> Self {
        Self { reads_from_followers: true, ..self.clone() }
    }

    /// Returns a handle on which reads keep their place among commands. A read sees every earlier command of the
    /// handle that succeeded, none of its later ones, and no older state than the read before it.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate::{CallError, Group, Replicated};
    /// # fn example<R: Replicated>(group: &Group<R>, increment: R::Command, get: R::Query) -> Result<(), CallError> {
    /// let connection = group.ordered();
    /// let mut incremented = connection.call_async(increment);
    /// let mut value = connection.query_async(get); // sees the increment
    /// incremented.wait(Duration::from_secs(10))?;
    /// value.wait(Duration::from_secs(10))?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The handle is cheap, because it shares this one's session: make one for each connection of a front end. Its
    /// clones and `with_*` copies share its order, and each call to `ordered` starts a new one.
    ///
    /// Consecutive commands are pipelined. If more are queued than the session can send, its handles take turns. A
    /// read waits for all earlier requests, and delays later ones until it completes or is dropped, but a run of cheap
    /// queries to a remote leader shares requests. A read delays no other handle. A watch or a `wait_until` also
    /// waits for earlier requests, but then delays nothing. Reads are at least [`Sequential`](Consistency::Sequential).
    ///
    /// After a command with an unknown outcome, the next read waits until that command can no longer take effect, and
    /// so shows whether it has. This needs a write to the log, so the handle's reads fail while the group accepts none.
    #[must_use]
    pub fn ordered(&self) -> Self {
        Self { submitter: self.session.queue.new_ordered_handle(), ..self.clone() }
    }

    /// Sends a command, waits until the group has applied it, and returns the reply. The command takes effect
    /// exactly once, even if it is retried because of leader changes (thesis §6.3).
    ///
    /// If the leader's disk is full, the command is retried for two seconds, during which a server with free space
    /// can become the leader.
    ///
    /// # Errors
    /// [`CallError`]. Use [`may_have_taken_effect`](CallError::may_have_taken_effect) to check whether the
    /// command may have been applied or may still be.
    pub fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        self.session.queue.check_may_wait(false)?;
        self.send(command.borrow(), true).wait(self.timeout)
    }

    /// Like [`call`](Self::call), but does not block. Up to 1,024 commands can be in flight, and the rest are
    /// queued locally. Commands from a handle and its clones are sent in batches, including commands from
    /// threads blocked in `call`.
    ///
    /// They are applied in the order of submission, also across retries and leader changes. A command that fails is
    /// applied in its place or never, and later commands still run.
    ///
    /// You can collect the replies in any order and at any time. Keep each [`Pending`] until you have its
    /// reply, because **dropping it cancels the command if it is still queued locally** behind 1,024 others,
    /// or needs a retry. The guide shows how to send many commands (`docs/guide/clients.md`).
    pub fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply> {
        self.send(command.borrow(), false)
    }

    fn send(&self, command: &S::Command, is_blocking: bool) -> Pending<S::Reply> {
        let decode = |reply| match reply {
            Reply::User(reply) => state::decode(&reply).map_err(CallError::ReplyNotDecoded),
            _ => Err(CallError::TypeMismatch),
        };
        match state::encode_new_command::<S::Command>(command) {
            Ok(payload) => Pending::new(
                self.session.call(Command::new(payload, Arc::clone(&self.submitter), is_blocking), decode),
            ),
            Err(error) => Pending::new(CallError::Encoding(error)),
        }
    }

    /// Runs a [query](crate::Replicated::query) on a replica. This is cheaper than [`call`](Self::call),
    /// because nothing is written to the log (thesis §6.4).
    ///
    /// ```
    /// # use quorate::{Group, Replicated};
    /// # fn example<R: Replicated>(group: &Group<R>, command: R::Command, query: R::Query) {
    /// let reply = group.call(command);
    /// let answer = group.query(query);
    /// # }
    /// ```
    ///
    /// Mixing up commands and queries is a compile error:
    ///
    /// ```compile_fail,E0277
    /// # use quorate::{Group, Replicated};
    /// # fn example<R: Replicated>(group: &Group<R>, command: R::Command, query: R::Query) {
    /// let reply = group.call(query);
    /// # }
    /// ```
    ///
    /// ```compile_fail,E0277
    /// # use quorate::{Group, Replicated};
    /// # fn example<R: Replicated>(group: &Group<R>, command: R::Command, query: R::Query) {
    /// let answer = group.query(command);
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CallError`]. If the servers are too slow, the error is [`ReadTimedOut`](CallError::ReadTimedOut). A
    /// query that the server does not recognize is retried until the timeout, because a rolling upgrade may
    /// be in progress. It then fails with [`UnknownCommand`](crate::node::RejectionReason::UnknownCommand).
    pub fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError> {
        self.query_async(query).wait(self.timeout)
    }

    /// Like [`query`](Self::query), but does not block. Up to 1,024 reads can be in flight, and the rest are
    /// queued locally.
    pub fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer> {
        self.reader()
            .query::<S>(query.borrow())
            .unwrap_or_else(|error| Pending::new(CallError::Encoding(error)))
    }

    /// Like [`query`](Self::query), but returns only when the answer differs from `seen`. This lets the
    /// application learn of a change immediately, without polling:
    ///
    /// ```no_run
    /// # use quorate::{Client, Replicated, client::CallError};
    /// # fn example<R: Replicated<Answer: PartialEq>>(client: &Client<R>, temperature: &R::Query, show: fn(&R::Answer)) -> Result<(), CallError> {
    /// let mut seen = client.query(temperature)?;
    /// loop {
    ///     show(&seen);
    ///     seen = match client.watch(temperature, &seen) {
    ///         Err(CallError::WaitTimedOut) => continue,
    ///         answer => answer?,
    ///     };
    /// }
    /// # }
    /// ```
    ///
    /// Unless the consistency level is [`Local`](Consistency::Local), the answer is never older than one that
    /// this handle returned earlier, even if it comes from another server. Rapid changes are coalesced. If
    /// you must see every change, [`subscribe`](crate::LocalGroup::subscribe) on a server, or record events
    /// (`docs/guide/events.md`).
    ///
    /// Answers are compared as this client decodes them, so a field that only the server's version has is no change.
    /// Any other difference in their content is one. If only the order of elements differs, `==` decides: the order
    /// of a list counts, and a set's does not. A NaN equals itself here. If two decoded copies of an answer are
    /// never equal, as with a skipped timestamp, only the order of the common list types, such as `Vec`, counts. The
    /// comparison runs on one of the library's threads and delays other requests meanwhile, so keep watched answers
    /// small.
    ///
    /// The server reruns the query after every state change, and every two seconds when idle. If equal answers have
    /// different encodings, such as a newly built `HashMap`, the client polls up to five times per second instead, so
    /// prefer `BTreeMap` and `BTreeSet`.
    ///
    /// # Errors
    /// [`CallError::WaitTimedOut`] if the answer does not change before the timeout; call again to keep
    /// waiting. Other errors are the same as for [`query`](Self::query). The cluster is reported as
    /// unavailable only if it was unresponsive for the entire timeout, so a shorter failover does not break
    /// the loop above, and an outage is reported one to two timeouts after it starts. Replacing a hung leader takes
    /// about a second. With a timeout of less than a few seconds, therefore also retry on
    /// [`ReadTimedOut`](CallError::ReadTimedOut) and [`Unreachable`](CallError::Unreachable).
    pub fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError>
    where
        S::Answer: PartialEq,
    {
        self.watch_async(query, seen).wait(self.timeout)
    }

    /// Like [`watch`](Self::watch), but does not block. While a watch waits for a change, it does not count against
    /// the limit of 1,024 reads in flight.
    pub fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer>
    where
        S::Answer: PartialEq,
    {
        let watch =
            state::encode_query(query.borrow()).and_then(|query| self.reader().watch::<S>(query, seen));
        watch.unwrap_or_else(|error| Pending::new(CallError::Encoding(error)))
    }

    /// Passes the state to `read`, and returns its result. By default, `read` sees the effect of every
    /// command that any client knew to be applied before this call.
    ///
    /// `read` must be fast, because it blocks the replica from applying commands unless it runs [in the
    /// background](Self::with_background_reads). A panic in `read` is propagated to the caller's thread.
    ///
    /// `read` must not make a blocking call to the group that it is reading, which fails with
    /// [`WouldDeadlock`](CallError::WouldDeadlock). Nor can it start a group, or wait for an operation such as a
    /// backup. Through a [`Client`](crate::Client), the deadlock is not detected, and the request times out.
    ///
    /// # Errors
    /// [`CallError`] if no leader confirms within the timeout that the state is current.
    /// [`ReadFailed`](CallError::ReadFailed) if the state must be fetched from another server and exceeds the
    /// message size limit.
    pub fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.read_async(read).wait(self.timeout)
    }

    /// Like [`read`](Self::read), but does not block. Without a local replica, the [`Pending`] holds a copy
    /// of the state until you wait on it, at which point `read` runs on your thread.
    pub fn read_async<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> Pending<T> {
        // A rejected attempt does not run the closure, so it is still available for the retry.
        let read = Mutex::new(Some(read));
        let once = move |state: &S::View| {
            let read = read.lock().take()?;
            Some(read(state))
        };
        self.reader().run_closure::<S, T>(once, false)
    }

    /// Starts a new [epoch](crate::FencingToken::epoch) and returns its number. All of the group's subsequent
    /// fencing tokens are greater than all earlier ones. The leader gets a new guard.
    ///
    /// Requires the admin [role](crate::tcp::Role).
    ///
    /// Call this if external resources reject the group's fencing tokens because they have seen greater ones.
    /// That happens if **all** servers were rolled back, for example by restoring their VM disks. A newly
    /// created cluster does not need this, because it starts with a new epoch.
    ///
    /// The epoch number is this machine's Unix time in milliseconds. If the clock is wrong, or was wrong when
    /// an earlier epoch started, set `at_least` to one more than the greatest epoch that any resource has
    /// seen. Otherwise set it to 0.
    ///
    /// # Errors
    /// [`CallError`], which indicates whether the epoch may have started. Retrying is safe.
    pub fn begin_epoch(&self, at_least: u64) -> Result<u64, CallError> {
        self.session.queue.check_may_wait(false)?;
        let command = SystemCommand::BeginEpoch(env::unix_millis().max(at_least)).encode();
        let decode = |reply| match reply {
            Reply::Epoch(epoch) => Ok(epoch),
            _ => Err(CallError::TypeMismatch),
        };
        Pending::new(
            self.session.call(Command::new(command.into(), Arc::clone(&self.submitter), true), decode),
        )
        .wait(self.timeout)
    }

    /// Returns the name of the group. The main group is called `main`.
    #[must_use]
    pub fn group_name(&self) -> &str {
        &self.route.remote.target.name
    }

    /// Returns the group ID, or `None` if a [`Client`](crate::Client) has not yet resolved it with its first
    /// request. A group that is removed and recreated under the same name gets a new ID.
    #[must_use]
    pub fn group_id(&self) -> Option<GroupId> {
        self.route.remote.target.id()
    }
}

/// Lets a function accept a group, a [`Server`](crate::Server) or a [`Client`](crate::Client).
impl<S> AsRef<Self> for Group<S> {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<S> Clone for Group<S> {
    fn clone(&self) -> Self {
        let route = Arc::clone(&self.route);
        let session = Arc::clone(&self.session);
        let submitter = Arc::clone(&self.submitter);
        Self { route, session, barrier: self.barrier.clone(), submitter, ..*self }
    }
}

impl<S> fmt::Debug for Group<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = &self.route.remote.target;
        f.debug_struct("Group").field("id", &target.id()).field("name", &target.name).finish_non_exhaustive()
    }
}
