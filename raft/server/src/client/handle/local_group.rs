//! A server's in-process handle to a group.

use std::{fmt, ops::Deref, sync::Arc, time::Duration};

use super::{feed::Feed, group::Group, leadership::GroupLeadership, pending::Pending};
use crate::{
    client::{error::CallError, route::GroupRoute},
    connection::ConnectionPool,
    consensus::NodeId,
    env::sync::Mutex,
    node::{Consistency, NodeStatus},
    protocol::CALL_TIMEOUT,
    replica::ReplicaSlot,
    sessions::SessionUsage,
    state::State,
};

/// A server's handle to a group. It dereferences to a [`Group`] for commands and reads, and adds the methods that
/// need a replica in this process.
///
/// A [`Server`](crate::Server) dereferences to its main group's handle, and
/// [`Server::group`](crate::Server::group) starts named groups. A handle stays valid when replicas move
/// between servers. It does not keep its server running.
///
/// A [`Client`](crate::Client) never has a replica, so it does not have these methods:
///
/// ```compile_fail,E0599
/// quorate::Client::<()>::new(["10.0.0.1:7000"]).leadership();
/// ```
pub struct LocalGroup<S> {
    group: Group<S>,
    slot: Arc<ReplicaSlot>,
}

impl<S: State> LocalGroup<S> {
    pub(crate) fn new(slot: Arc<ReplicaSlot>, pool: &ConnectionPool) -> Self {
        let route = GroupRoute::of_server(Arc::clone(&slot), pool.for_groups());
        Self { group: Group::new(route, CALL_TIMEOUT, None), slot }
    }

    /// Like [`Group::with_timeout`], but returns a `LocalGroup`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { group: self.group.with_timeout(timeout), slot: Arc::clone(&self.slot) }
    }

    /// Like [`Group::with_consistency`], but returns a `LocalGroup`.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { group: self.group.with_consistency(consistency), slot: Arc::clone(&self.slot) }
    }

    /// Like [`Group::with_background_reads`], but returns a `LocalGroup`.
    #[must_use]
    pub fn with_background_reads(&self) -> Self {
        Self { group: self.group.with_background_reads(), slot: Arc::clone(&self.slot) }
    }

    /// Like [`Group::with_follower_reads`], but returns a `LocalGroup`.
    #[must_use]
    pub fn with_follower_reads(&self) -> Self {
        Self { group: self.group.with_follower_reads(), slot: Arc::clone(&self.slot) }
    }

    /// Like [`Group::ordered`], but returns a `LocalGroup`.
    #[must_use]
    pub fn ordered(&self) -> Self {
        Self { group: self.group.ordered(), slot: Arc::clone(&self.slot) }
    }

    /// Waits until `check` returns `Some` for the state, and returns the value. For example, a worker can
    /// wait for a job:
    ///
    /// ```no_run
    /// # use std::collections::VecDeque;
    /// # use quorate::{Replicated, Server, client::CallError};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Queue(VecDeque<String>);
    /// # impl Replicated for Queue { type Command = (); type Reply = (); type Query = (); type Answer = ();
    /// #     fn query(&self, (): ()) {} fn apply(&mut self, (): ()) {} }
    /// # fn example(server: &Server<Queue>) -> Result<(), CallError> {
    /// let job = server.wait_until(|queue| queue.0.front().cloned())?;
    /// # drop(job);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The first call to `check` has the same consistency as [`read`](Group::read). After that, `check` is
    /// called whenever the state changes, and never sees an older state after a newer one. Rapid changes are
    /// coalesced. `check` must be fast and free of side effects.
    ///
    /// The wait continues across a restart of the replica. Without a replica, use [`watch`](Group::watch).
    ///
    /// # Errors
    /// [`CallError::WaitTimedOut`] if `check` does not return `Some` before the timeout; call again to keep
    /// waiting. [`CallError::NoLocalReplica`] if this server has no replica of the group. Other errors are
    /// the same as for [`read`](Group::read).
    pub fn wait_until<T: Send + 'static>(
        &self,
        check: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
    ) -> Result<T, CallError> {
        self.wait_until_async(check).wait(self.timeout)
    }

    /// Like [`wait_until`](Self::wait_until), but does not block.
    pub fn wait_until_async<T: Send + 'static>(
        &self,
        check: impl Fn(&S::View) -> Option<T> + Send + Sync + 'static,
    ) -> Pending<T> {
        self.group.reader().run_closure::<S, T>(check, true)
    }

    /// Passes the state to `read`, and returns its result together with a [`Feed`] of all later changes to the
    /// local replica. The feed starts exactly at the state that `read` saw, so no change is missed or seen twice.
    ///
    /// `read` runs as in [`read`](Group::read), with this handle's consistency. Unlike
    /// [`wait_until`](Self::wait_until), a feed reports every command, and runs no query when the state changes.
    ///
    /// # Example: mirror the state
    ///
    /// ```no_run
    /// # use quorate::{Change, Replicated, Server};
    /// # fn example<R: Replicated>(server: &Server<R>, show: fn(&R)) -> Result<(), Box<dyn std::error::Error>> {
    /// loop {
    ///     let (mut mirror, feed) = server.subscribe(R::clone)?;
    ///     for change in feed {
    ///         match change? {
    ///             Change::Applied { command, .. } => drop(mirror.apply(command)),
    ///             Change::TimeAdvanced { passed, .. } => mirror.advance_time(passed),
    ///             Change::VersionBegan { version, .. } => mirror.begin_version(version),
    ///             Change::EpochBegan { epoch, .. } => mirror.begin_epoch(epoch),
    ///             // After a gap, start again from the current state.
    ///             _ => break,
    ///         }
    ///         show(&mirror);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CallError::NoLocalReplica`] if this server has no replica of the group. Other errors are the same as for
    /// [`read`](Group::read).
    pub fn subscribe<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> Result<(T, Feed<S>), CallError> {
        self.subscribe_async(read).wait(self.timeout)
    }

    /// Like [`subscribe`](Self::subscribe), but does not block.
    pub fn subscribe_async<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S::View) -> T + Send + 'static,
    ) -> Pending<(T, Feed<S>)> {
        let subscriber = Arc::default();
        let registration = Arc::downgrade(&subscriber);
        // A rejected attempt does not run the closure, so both are still available for the retry.
        let unused = Mutex::new(Some((read, Feed::new(subscriber, Arc::clone(&self.slot)))));
        let once = move |state: &S::View| {
            let (read, feed) = unused.lock().take()?;
            Some((read(state), feed))
        };
        self.group.reader().subscribe::<S, _>(once, registration)
    }

    /// Returns an iterator that yields when the local replica becomes the group's leader and when it steps
    /// down. Use it for work that only one server may do at a time, as in the `workers` example.
    ///
    /// ```no_run
    /// # use quorate::{LeadershipChange, Replicated, Server};
    /// # fn example<R: Replicated>(server: &Server<R>, send_next_mail: impl Fn(quorate::FencingToken)) {
    /// for change in server.leadership() {
    ///     if let LeadershipChange::Started(guard) = change {
    ///         while guard.is_held() {
    ///             send_next_mail(guard.token()); // one short step
    ///         }
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// Each group has its own leader and its own fencing tokens. While this server has no replica of the
    /// group, the iterator waits until it has one again.
    #[must_use]
    pub fn leadership(&self) -> GroupLeadership {
        GroupLeadership::new(Arc::clone(&self.slot))
    }

    /// Returns the [server ID](crate::Server::id) of the group's leader, as known to the local replica.
    /// Returns `None` during an election or if there is no local replica.
    ///
    /// The result may be stale. For work that only one server may do, use [`leadership`](Self::leadership).
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let status = self.slot.replica()?.node.status();
        if status.stopped.is_some() {
            return None;
        }
        Some(self.slot.group.server_of(status.core.leader?))
    }

    /// Returns the latest status of the local replica, or `None` if there is none. The main group always has a
    /// status, even after its server has stopped.
    #[must_use]
    pub fn status(&self) -> Option<NodeStatus> {
        Some(self.slot.replica().or_else(|| self.slot.latest())?.node.status())
    }

    /// Returns the storage used by sessions on the local replica, or `None` if there is no local replica.
    #[must_use]
    pub fn session_usage(&self) -> Option<SessionUsage> {
        Some(self.slot.replica()?.session_usage())
    }

    /// Returns the [version](crate::Replicated::VERSION) that is active on the local replica, or `None` if no replica
    /// runs here.
    #[must_use]
    pub fn state_version(&self) -> Option<u32> {
        Some(self.slot.replica()?.state_version())
    }
}

impl<S> Deref for LocalGroup<S> {
    type Target = Group<S>;

    fn deref(&self) -> &Group<S> {
        &self.group
    }
}

impl<S> AsRef<Group<S>> for LocalGroup<S> {
    fn as_ref(&self) -> &Group<S> {
        &self.group
    }
}

impl<S> Clone for LocalGroup<S> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), slot: Arc::clone(&self.slot) }
    }
}

impl<S> fmt::Debug for LocalGroup<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalGroup").field(&self.group).finish()
    }
}
