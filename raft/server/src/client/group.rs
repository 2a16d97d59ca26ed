//! The handle through which programs use a replicated state.

use std::{
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{
    connection::{ConnectionPool, GroupRef, Preference},
    pending::{Pending, Waitable},
    queue::{CloseBarrier, RequestQueue},
    read,
    route::GroupRoute,
    session::{Call, Session},
};
use crate::{
    client::CallError,
    env::{self, sync::Mutex},
    group::GroupId,
    node::Consistency,
    protocol::{Read, Reply},
    replica::ReadOptions,
    sessions::{SessionOptions, SystemCommand},
    state::{self, State},
};

/// The default timeout of calls. It is long enough to elect a leader, and for a busy server to apply a
/// command.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to a replicated state: the main state of a cluster, or that of a [named
/// group](crate::Server::group).
///
/// A [`Server`](crate::Server) and a [`Client`](super::Client) dereference to the handle of the main state,
/// and their method `group` gives you the others. The methods and their guarantees are the same everywhere.
/// If this process has a replica, that serves the requests. Otherwise they go to other servers. A server's
/// handles are [`LocalGroup`](super::LocalGroup)s, which add the methods that need a replica.
///
/// | you want to | blocking | returns a [`Pending`] |
/// |---|---|---|
/// | change the state | [`call`](Self::call) | [`call_async`](Self::call_async) |
/// | read it with a query | [`query`](Self::query) | [`query_async`](Self::query_async) |
/// | wait until the answer to a query changes | [`watch`](Self::watch) | [`watch_async`](Self::watch_async) |
/// | read it with a closure | [`read`](Self::read) | [`read_async`](Self::read_async) |
///
/// All reads are linearizable, unless you choose [another consistency](Self::with_consistency).
///
/// A closure runs in this process. So if there is no replica here, a server **sends the whole state** for
/// each read. That is fine for small states and for tools. For a query, the server sends only the answer.
///
/// An [`Admin`](crate::admin::Admin) moves and repairs groups.
///
/// Clones refer to the same group, and can be used by many threads. Dropping them does not stop the group.
/// When the last one is dropped, their session (`docs/guide/limits.md`) is closed.
pub struct Group<S> {
    pub(super) route: Arc<GroupRoute>,
    pub(super) session: Arc<Session>,
    /// Shared by all handles of a [`Client`](super::Client). It must be dropped after the session.
    barrier: Option<Arc<CloseBarrier>>,

    pub(crate) timeout: Duration,
    pub(super) reads: ReadOptions,
    /// Whether all reads go to the first server that answers, and not to the leader.
    pub(super) reads_from_followers: bool,
    state: PhantomData<fn() -> S>,
}

impl<S: State> Group<S> {
    pub(super) fn new(route: GroupRoute, timeout: Duration, barrier: Option<Arc<CloseBarrier>>) -> Self {
        let route = Arc::new(route);
        let queue = RequestQueue::new(Arc::clone(&route) as _, SessionOptions::default(), barrier.as_deref());
        Self {
            route,
            session: Arc::new(Session { queue }),
            barrier,
            timeout,
            reads: ReadOptions { consistency: Consistency::Linearizable, in_background: false },
            reads_from_followers: false,
            state: PhantomData,
        }
    }

    /// Returns a handle to the named group `name`, which uses the same connections and options.
    pub(super) fn sibling<T: State>(&self, name: String) -> Group<T> {
        let route = GroupRoute::new(GroupRef::new(name, None), Arc::clone(&self.route.pool), None);
        Group {
            reads: self.reads,
            reads_from_followers: self.reads_from_followers,
            ..Group::new(route, self.timeout, self.barrier.clone())
        }
    }

    fn write<T: 'static>(&self, command: Vec<u8>, decode: fn(Reply) -> Result<T, CallError>) -> Pending<T> {
        Pending::new(Write { route: Arc::clone(&self.route), call: self.session.call(command), decode })
    }

    pub(crate) fn pool(&self) -> &Arc<ConnectionPool> {
        &self.route.pool
    }

    /// Returns a handle whose blocking methods give up after `timeout`. Default: 10 seconds.
    /// [`Duration::MAX`] means that there is no limit.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle whose reads have this consistency. Default: [`Consistency::Linearizable`].
    ///
    /// A read that may be out of date is cheaper, and does not need a leader. If this process has no replica,
    /// such a read goes to the first server that the client was [given](super::Client::builder), for as long
    /// as that keeps up. So put the nearest server first in the list.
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

    /// Returns a handle for slow reads. The replica clones its state, and reads the clone on another thread,
    /// so that commands do not wait for the read. This works for closures and for queries, and does not
    /// weaken the consistency.
    ///
    /// Commands do wait while the state is cloned, so keep a [large state](crate::node::typed#large-states)
    /// in persistent maps. A state [on disk](crate::state::OnDiskStateMachine) is always read this way,
    /// through its views. A server runs up to 16 such reads at a time, and further ones wait.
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

    /// Returns a handle whose reads go to the first of the client's addresses that answers, and not to the
    /// leader, whatever their consistency is. Use it with the address of a [read
    /// replica](crate::ServerBuilder::learner).
    ///
    /// The reads keep their guarantees, because the server asks the leader how much of the log it must have
    /// applied (thesis §6.4). That takes one more round trip. A handle in the process of a server always
    /// reads from that server's replica.
    #[must_use]
    pub fn with_follower_reads(&self) -> Self {
        Self { reads_from_followers: true, ..self.clone() }
    }

    /// Sends a command, waits until the group has applied it, and returns the reply. The command takes effect
    /// exactly once, even if it has to be sent several times because the leader changes (thesis §6.3).
    ///
    /// # Errors
    /// [`CallError`]. Its method [`may_have_taken_effect`](CallError::may_have_taken_effect) tells whether it
    /// is possible that the command was applied, or will still be applied.
    pub fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        self.route.check_may_wait(false)?;
        self.call_async(command).wait(self.timeout)
    }

    /// Like [`call`](Self::call), but does not wait. Up to 1,024 commands are in flight, and further ones
    /// wait in this process. The commands of a handle and its clones go to the server in batches, also those
    /// of threads that each wait in `call`.
    ///
    /// You can collect the replies in any order, and as late as you like. But keep each [`Pending`] until you
    /// have its reply, because **dropping it cancels a command that was not sent**, and one that has to be
    /// sent again. The guide shows how to send many commands (`docs/guide/clients.md`).
    pub fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply> {
        let decode = |reply| match reply {
            Reply::User(reply) => state::decode(&reply).map_err(|_| CallError::TypeMismatch),
            _ => Err(CallError::TypeMismatch),
        };
        match state::encode_to_vec::<S::Command>(command.borrow(), usize::MAX) {
            Ok(command) => self.write(command, decode),
            Err(error) => Pending::new(CallError::Encoding(error)),
        }
    }

    /// Has a replica answer a [query](crate::Replicated::query). This is cheaper than [`call`](Self::call), because
    /// nothing is written to the log (thesis §6.4).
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
    /// [`CallError`], which is [`ReadTimedOut`](CallError::ReadTimedOut) if the servers are too slow. A query that
    /// the server does not know is retried until the timeout, because a rolling upgrade may be in progress. It then
    /// fails with [`UnknownCommand`](crate::node::RejectionReason::UnknownCommand).
    pub fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError> {
        self.query_async(query).wait(self.timeout)
    }

    /// Like [`query`](Self::query), but does not wait. Reads have a window of 1,024 in flight, and further ones wait
    /// in this process.
    pub fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer> {
        match state::encode(query.borrow()) {
            Ok(query) => read::query(self, Read::Query(query)),
            Err(error) => Pending::new(CallError::Encoding(error)),
        }
    }

    /// Like [`query`](Self::query), but returns only when the answer differs from `seen`. This way, the
    /// program learns of a change at once, and does not have to poll:
    ///
    /// ```no_run
    /// # use quorate::{Client, Replicated, client::CallError};
    /// # fn example<R: Replicated>(client: &Client<R>, temperature: &R::Query, show: fn(&R::Answer)) -> Result<(), CallError> {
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
    /// Unless the consistency is [`Local`](Consistency::Local), the answer is never older than one that this
    /// handle has returned before, even if it comes from another server. If the state changes quickly, you
    /// see only the result of several changes. If you must see every change, keep a history in the state, as
    /// the example `watch` does.
    ///
    /// The encoded answers are compared. If they contain a `HashMap`, the order of its entries may differ,
    /// and then the answer seems to have changed. The same happens if the server's answers have other fields
    /// than this program's.
    ///
    /// # Errors
    /// [`CallError::WaitTimedOut`] if the answer has not changed until the timeout: in that case, call this
    /// again. Otherwise the same as [`query`](Self::query). An unavailable cluster is reported only if it has
    /// not answered during the whole timeout, so a failover that is shorter than the timeout does not end the
    /// loop above.
    pub fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError> {
        self.watch_async(query, seen).wait(self.timeout)
    }

    /// Like [`watch`](Self::watch), but does not wait.
    pub fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer> {
        match (state::encode(query.borrow()), state::encode(seen)) {
            (Ok(query), Ok(seen)) => read::query(self, Read::Watch { query, seen }),
            (Err(error), _) | (_, Err(error)) => Pending::new(CallError::Encoding(error)),
        }
    }

    /// Passes the state to `read`, and returns its result. By default, `read` sees the effect of every
    /// command that any client knew to be applied before this call.
    ///
    /// `read` must be short, because the replica applies no commands while it runs, unless it runs [in the
    /// background](Self::with_background_reads). If it panics, the panic continues on the caller's thread.
    ///
    /// # Errors
    /// [`CallError`] if no leader has confirmed within the timeout that the state is current.
    /// [`ReadFailed`](CallError::ReadFailed) if the state must come from another server, and does not fit
    /// into a message.
    pub fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.read_async(read).wait(self.timeout)
    }

    /// Like [`read`](Self::read), but does not wait. If this process has no replica, the [`Pending`] holds a
    /// copy of the state until you wait for it, and `read` runs on your thread then.
    pub fn read_async<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> Pending<T> {
        // A refused attempt has not run the closure, so the next one takes it.
        let read = Mutex::new(Some(read));
        let once = move |state: &S::View| {
            let read = read.lock().take()?;
            Some(read(state))
        };
        read::run_closure(self, once, false)
    }

    /// Begins a new [epoch](crate::FencingToken::epoch), and returns its number. All later fencing tokens of
    /// the group are greater than all earlier ones. The leader gets a new guard.
    ///
    /// This needs the [role](crate::tcp::Role) of an admin.
    ///
    /// Call it if resources refuse the tokens of the group because they have seen greater ones. This happens
    /// if **all** servers were reset to an earlier state, for example because the disks of their virtual
    /// machines were restored. It is not necessary after creating a new cluster, which begins with a new
    /// epoch.
    ///
    /// The number is the time of this machine's clock in milliseconds since 1970. If this clock is wrong, or
    /// was wrong when an earlier epoch began, set `at_least` to the greatest epoch that a resource has seen,
    /// plus one. Otherwise set it to 0.
    ///
    /// # Errors
    /// [`CallError`], which tells whether it is possible that the epoch has begun. It is safe to begin
    /// another one.
    pub fn begin_epoch(&self, at_least: u64) -> Result<u64, CallError> {
        self.route.check_may_wait(false)?;
        let command = SystemCommand::BeginEpoch(env::unix_millis().max(at_least)).encode();
        let decode = |reply| match reply {
            Reply::Epoch(epoch) => Ok(epoch),
            _ => Err(CallError::TypeMismatch),
        };
        self.write(command.into(), decode).wait(self.timeout)
    }

    /// Returns the name of the group. The main group is called `main`.
    #[must_use]
    pub fn group_name(&self) -> &str {
        &self.route.target.name
    }

    /// Returns the id of the group. If a group is removed and then created again with the same name, it gets
    /// a new id. `None` until the first request of a [`Client`](super::Client) has looked it up.
    #[must_use]
    pub fn group_id(&self) -> Option<GroupId> {
        self.route.target.id()
    }
}

/// So a function can take a group, a [`Server`](crate::Server) or a [`Client`](super::Client) alike.
impl<S> AsRef<Self> for Group<S> {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<S> Clone for Group<S> {
    fn clone(&self) -> Self {
        let route = Arc::clone(&self.route);
        let session = Arc::clone(&self.session);
        Self { route, session, barrier: self.barrier.clone(), ..*self }
    }
}

impl<S> fmt::Debug for Group<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = &self.route.target;
        f.debug_struct("Group").field("id", &target.id()).field("name", &target.name).finish_non_exhaustive()
    }
}

/// A command that its session repeats until there is a reply, and the function that converts this reply.
struct Write<T> {
    route: Arc<GroupRoute>,
    call: Call,
    decode: fn(Reply) -> Result<T, CallError>,
}

impl<T> Write<T> {
    fn finish(&self, end: Result<Reply, CallError>) -> Result<T, CallError> {
        if matches!(end, Ok(_) | Err(CallError::ReplyDiscarded)) {
            self.route.watermark.record_write();
        }
        match end {
            Ok(Reply::Skipped) => Err(CallError::Skipped),
            Ok(Reply::NotEncoded(reason)) => Err(CallError::ReplyNotEncoded(reason.into())),
            Ok(reply @ (Reply::User(_) | Reply::Epoch(_))) => (self.decode)(reply),
            Err(error) => Err(self.route.explain(error, Preference::Leader)),
        }
    }
}

impl<T> Waitable<T, CallError> for Write<T> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.route.check_may_wait(true)?;
        let end = self.call.wait(timeout);
        self.finish(end)
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        self.call.poll(context).map(|end| self.finish(end))
    }
}
