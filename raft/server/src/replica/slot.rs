//! The lifecycle of a group's replica on this server.
//!
//! ```text
//! Absent ──► Starting ──► Running ──► Stopping ──► Absent
//!                └──► Failed              ├──► Suspended ──► Absent
//!                                         └──► Hung ───────► Absent
//! ```
//!
//! `Starting` returns to `Absent` after an error, or if the replica must not run yet.
//!
//! Starting and stopping run application code and can take arbitrarily long, so the lock is held only for
//! state transitions. The thread that sets `Starting` or `Stopping` also sets the next state, and other
//! threads wait for it.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use super::{
    GroupConfig, MetadataCache, Replica,
    feed::{FeedEnd, Publisher},
    machine::ReplicaMachine,
    metadata_cache::ReplicaSpec,
    state_type::StateType,
};
use crate::{
    env::{
        sync::{Condvar, Mutex, MutexGuard, unlocked},
        thread_role::ThreadRole,
    },
    error::ServerError,
    group::{GroupId, METADATA_NAME},
    node::{
        Component, Node, StopReason,
        internals::{HandleExt as _, stop_without_waiting},
    },
    state::{DatabaseError, State, StateDir, UserState},
    tcp::TcpTransport,
    util::panics::panic_message,
};

/// Work on a replica or its directory counts as hung if it delays stopping for this long.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const HUNG: StopReason = StopReason::Hung(Component::StateMachine);

/// A group that the application has started on this server. Holds the replica whenever one is placed here.
pub(crate) struct ReplicaSlot {
    pub(crate) group: GroupId,
    pub(crate) name: String,
    pub(super) state_type: &'static StateType,
    /// Shared by groups that were started together.
    pub(super) config: Arc<GroupConfig>,
    /// Locked only while starting a replica. The mutex is there so that the initial state need not be `Sync`.
    pub(super) open: Mutex<Box<OpenState>>,
    /// Whether the next start must replace the [lost database](super::database).
    pub(super) is_database_lost: AtomicBool,
    pub(super) feed: Arc<Publisher>,
    status: Mutex<SlotStatus>,
    changed: Condvar,
}

/// Why a group rejects all requests on this server.
#[derive(Clone, Copy)]
pub(crate) enum CloseReason {
    Stopped,
    GroupRemoved,
}

#[derive(Default)]
struct SlotStatus {
    state: SlotState,
    /// Whether the metadata lists a replica on this server.
    is_listed: bool,
    /// No replica can start in a closed slot, but one may still be running.
    closed: Option<CloseReason>,
    /// The most recent metadata or main replica, kept so that a stopped server can still report its status.
    latest: Option<Arc<Replica>>,
}

impl SlotStatus {
    /// Returns why the group's feeds must end, unless a replica is running or will start.
    fn feed_end(&self) -> Option<FeedEnd> {
        if let Some(reason) = self.closed {
            return Some(FeedEnd::Closed(reason));
        }
        if !self.is_listed {
            return Some(FeedEnd::NoReplica);
        }
        let has_stopped =
            matches!(&self.state, SlotState::Running(it) if it.replica.node.stop_reason().is_some());
        if has_stopped || matches!(self.state, SlotState::Failed(_)) {
            Some(FeedEnd::ReplicaFailed)
        } else {
            None
        }
    }
}

#[derive(Default)]
enum SlotState {
    #[default]
    Absent,
    Starting,
    Running(RunningReplica),
    Stopping(Arc<Replica>),
    /// Stopped while a repair or a rebuild replaces its data.
    Suspended,
    /// The state machine outlived its node and may still write, so its directory must not be opened or
    /// deleted. The result is `Ok` if the state machine itself requested the stop, because the node then
    /// could not wait for the state machine to exit.
    Hung(Weak<()>, Result<(), StopReason>),
    /// The state machine panicked during startup and would do so again. Cleared when the replica leaves this
    /// server.
    Failed(StopReason),
}

pub(super) struct RunningReplica {
    pub(super) replica: Arc<Replica>,
    pub(super) node: Node<ReplicaMachine>,
    pub(super) transport: Option<TcpTransport>,
    /// Alive for as long as the application's state machine exists.
    pub(super) state: Weak<()>,
}

/// Opens the state machine for a starting replica.
type OpenState = dyn Fn(StateDir) -> Result<Box<dyn UserState>, DatabaseError> + Send;

impl ReplicaSlot {
    /// Returns an empty slot. `initial` is the argument of `start`. An in-memory replica replaces it with the
    /// group's recorded initial state or a snapshot.
    pub(crate) fn new<S: State>(group: GroupId, name: &str, config: Arc<GroupConfig>, initial: S) -> Self {
        Self::of(group, name, StateType::of::<S>(), config, Box::new(move |dir| initial.clone().open_in(dir)))
    }

    /// Returns the slot for the metadata.
    pub(super) fn of_metadata(cache: Arc<MetadataCache>, mut config: GroupConfig) -> Self {
        config.node.sync_commit_index = true;
        // Send fewer heartbeats, because the metadata group is nearly always idle but never quiesces.
        config.raft.heartbeat_ticks = config.raft.heartbeat_ticks.max(config.raft.election_ticks / 4);
        let open = move |_| Ok(Box::new(Arc::clone(&cache)) as _);
        Self::of(GroupId::METADATA, METADATA_NAME, StateType::of_metadata(), Arc::new(config), Box::new(open))
    }

    fn of(
        group: GroupId,
        name: &str,
        state_type: &'static StateType,
        config: Arc<GroupConfig>,
        open: Box<OpenState>,
    ) -> Self {
        Self {
            group,
            name: name.to_owned(),
            state_type,
            config,
            open: Mutex::new(open),
            is_database_lost: AtomicBool::new(false),
            feed: Arc::default(),
            status: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Returns the replica on this server if it is running, or still leads during a shutdown.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        let status = self.status.lock();
        if let SlotState::Running(running) = &status.state {
            return Some(Arc::clone(&running.replica));
        }
        // During shutdown, keep serving clients until leadership is transferred. If the clients moved to
        // followers now, the followers would only forward the commands back to this server.
        let SlotState::Stopping(replica) = &status.state else { return None };
        let is_shutdown = matches!(status.closed, Some(CloseReason::Stopped));
        if is_shutdown && replica.leads() { Some(Arc::clone(replica)) } else { None }
    }

    /// Returns whether a replica is placed on this server, even if it is not running.
    pub(crate) fn is_listed(&self) -> bool {
        self.status.lock().is_listed
    }

    /// Waits until a replica that satisfies `is_wanted` is running, the slot is closed, or `timeout` elapses.
    pub(crate) fn wait_for_replica(&self, timeout: Duration, is_wanted: impl Fn(&Replica) -> bool) {
        let must_wait = |status: &mut SlotStatus| {
            status.closed.is_none()
                && !matches!(&status.state, SlotState::Running(it) if is_wanted(&it.replica))
        };
        self.changed.wait_while_for(&mut self.status.lock(), must_wait, timeout);
    }

    /// Returns whether the current thread may be needed to apply the group's commands.
    pub(crate) fn would_deadlock(&self) -> bool {
        self.replica().map_or_else(ThreadRole::is_any, |replica| replica.node.would_deadlock())
    }

    /// Returns the current or most recent replica. Always `None` for a named group.
    pub(crate) fn latest(&self) -> Option<Arc<Replica>> {
        self.status.lock().latest.clone()
    }

    /// Returns why this group rejects all requests on this server, or `None` while it accepts them.
    pub(crate) fn ended(&self) -> Option<CloseReason> {
        self.status.lock().closed
    }

    /// Returns the panic that prevented the replica from starting, if any.
    pub(crate) fn failure(&self) -> Option<StopReason> {
        let SlotState::Failed(reason) = &self.status.lock().state else { return None };
        Some(reason.clone())
    }

    /// Returns whether the replica's data is not in use.
    pub(super) fn is_empty(&self) -> bool {
        matches!(self.status.lock().state, SlotState::Absent | SlotState::Failed(_))
    }

    /// Starts the replica that must run on this server according to the metadata, and stops any other one.
    /// `start` returns `None` if the replica must not run yet.
    pub(super) fn reconcile(
        &self,
        metadata: &MetadataCache,
        start: impl Fn(&ReplicaSpec) -> Result<Option<RunningReplica>, ServerError>,
    ) -> Result<(), ServerError> {
        let mut status = self.settle(Duration::MAX);
        let result = self.follow_placement(&mut status, metadata, start);
        self.end_feeds_if_due(status);
        result
    }

    /// Ends the group's feeds unless a replica will keep running or start, and then releases the lock.
    fn end_feeds_if_due(&self, status: MutexGuard<'_, SlotStatus>) {
        let is_hung = matches!(status.state, SlotState::Hung(_, Err(_)));
        // End the feeds under the lock, before another replica can start and register new subscribers.
        let subscribers = status.feed_end().map(|end| self.feed.end(end, is_hung));
        drop(status);
        drop(subscribers);
    }

    fn follow_placement(
        &self,
        status: &mut MutexGuard<'_, SlotStatus>,
        metadata: &MetadataCache,
        start: impl Fn(&ReplicaSpec) -> Result<Option<RunningReplica>, ServerError>,
    ) -> Result<(), ServerError> {
        while status.closed.is_none() {
            // The metadata may have changed during the last step.
            let spec = metadata.spec(self.group);
            status.is_listed = spec.is_some();
            match (&status.state, spec) {
                (SlotState::Running(running), Some(spec)) if running.replica.id() == spec.node => break,
                // Ignore the stop reason: if the node had stopped by itself, it has already logged why.
                (SlotState::Running(_), _) => drop(self.stop(status, true)),
                (SlotState::Absent, Some(spec)) => {
                    self.start(status, || start(&spec))?;
                    if matches!(status.state, SlotState::Absent) {
                        break;
                    }
                }
                (SlotState::Failed(_), None) => status.state = SlotState::Absent,
                (SlotState::Failed(reason), _) => return Err(ServerError::Stopped(reason.clone())),
                (SlotState::Hung(..), _) => return Err(ServerError::Stopped(HUNG)),
                _ => break,
            }
        }
        Ok(())
    }

    /// Stops the replica until it is [resumed](Self::resume). Returns false if it is not running.
    pub(super) fn suspend(&self) -> Result<bool, StopReason> {
        debug_assert!(self.group != GroupId::METADATA, "the metadata replica must never be suspended");
        let mut status = self.status.lock();
        if !matches!(status.state, SlotState::Running(_)) {
            return Ok(false);
        }
        if let Err(hung @ StopReason::Hung(_)) = self.stop(&mut status, true) {
            return Err(hung);
        }
        let SlotState::Absent = status.state else { return Err(HUNG) };
        status.state = SlotState::Suspended;
        Ok(true)
    }

    /// Allows a suspended replica to start again.
    pub(super) fn resume(&self) {
        let before = mem::take(&mut self.status.lock().state);
        debug_assert!(matches!(before, SlotState::Suspended), "only a suspended replica can be resumed");
    }

    /// Rejects all further requests with `reason`, and tells the replica to stop.
    pub(super) fn close(&self, reason: CloseReason) {
        let is_removed = matches!(reason, CloseReason::GroupRemoved);
        let mut status = self.status.lock();
        status.closed.get_or_insert(reason);
        self.changed.notify_all();
        self.end_feeds_if_due(status);
        match self.replica() {
            // The group was removed, so there is no replica to transfer leadership to.
            Some(replica) if is_removed => replica.node.fail(StopReason::Requested),
            Some(replica) => replica.node.begin_stop(),
            None => {}
        }
    }

    /// Waits for a closed slot's replica to stop. If `waits` is false, a replica that has not stopped yet
    /// counts as hung.
    ///
    /// # Errors
    /// [`StopReason`] if the replica had already stopped on its own, or is hung.
    pub(super) fn join(&self, waits: bool) -> Result<(), StopReason> {
        let mut status = self.settle(if waits { STOP_TIMEOUT } else { Duration::ZERO });
        let stopped = self.stop(&mut status, waits);
        self.end_feeds_if_due(status);
        stopped
    }

    /// Takes the lock when no start or stop is in progress, or after `timeout`.
    fn settle(&self, timeout: Duration) -> MutexGuard<'_, SlotStatus> {
        let mut status = self.status.lock();
        let is_busy =
            |status: &mut SlotStatus| matches!(status.state, SlotState::Starting | SlotState::Stopping(_));
        self.changed.wait_while_for(&mut status, is_busy, timeout);
        if matches!(&status.state, SlotState::Hung(state, _) if state.strong_count() == 0) {
            status.state = SlotState::Absent;
        }
        status
    }

    fn start(
        &self,
        status: &mut MutexGuard<'_, SlotStatus>,
        start: impl FnOnce() -> Result<Option<RunningReplica>, ServerError>,
    ) -> Result<(), ServerError> {
        status.state = SlotState::Starting;
        let started = unlocked(status, || catch_unwind(AssertUnwindSafe(start)));
        status.state = SlotState::Absent;
        self.changed.notify_all();
        match started {
            Ok(started) => {
                let Some(running) = started? else { return Ok(()) };
                if !self.group.is_named() {
                    status.latest = Some(Arc::clone(&running.replica));
                }
                status.state = SlotState::Running(running);
                self.feed.expect_replica(true);
                if status.closed.is_some() {
                    // Stop the replica here, because the thread that closed the slot may have given up
                    // waiting.
                    let _reason = self.stop(status, true);
                }
            }
            Err(payload) => {
                let message = panic_message(&*payload).into();
                status.state =
                    SlotState::Failed(StopReason::Panicked { part: Component::StateMachine, message });
            }
        }
        Ok(())
    }

    fn stop(&self, status: &mut MutexGuard<'_, SlotStatus>, waits: bool) -> Result<(), StopReason> {
        if matches!(status.state, SlotState::Starting | SlotState::Stopping(_)) {
            return Err(HUNG);
        }
        if let SlotState::Hung(_, stopped) = &status.state {
            return stopped.clone();
        }
        let before = mem::take(&mut status.state);
        let SlotState::Running(RunningReplica { replica, node, transport, state }) = before else {
            status.state = before;
            return Ok(());
        };
        status.state = SlotState::Stopping(Arc::clone(&replica));
        self.feed.expect_replica(false);
        let stopped = unlocked(status, || {
            // A stopping leader transfers leadership, so it must keep receiving messages until it has
            // stopped.
            let stopped = if waits { node.stop() } else { stop_without_waiting(node) };
            if let Some(transport) = transport {
                transport.detach_group(self.group);
            }
            stopped
        });
        status.state = if state.strong_count() == 0 {
            SlotState::Absent
        } else {
            SlotState::Hung(state, stopped.clone())
        };
        self.changed.notify_all();
        stopped
    }
}
