//! The replicas on a server. The types of the user end here: the modules above this one see commands and
//! replies only as bytes, and so are compiled once, and not again for each type of state.

mod config;
mod digests;
pub(crate) mod failure;
mod machine;
mod metadata_cache;
mod reads;
mod replicas;
mod slot;
mod state_type;

mod versions;
mod watchers;

use std::{any::Any, sync::Arc, time::Duration};

use bytes::Bytes;

pub use self::config::GroupConfig;
#[cfg(test)]
pub(crate) use self::machine::tests as test_support;
pub(crate) use self::{
    digests::Digests,
    metadata_cache::MetadataCache,
    reads::{ReadFailure, ReadOptions},
    replicas::{Replicas, Runtime, Suspended},
    slot::{CloseReason, ReplicaSlot, STOP_TIMEOUT},
    versions::Versions,
    watchers::NextChange,
};
use self::{
    failure::Failures,
    machine::{ReplicaMachine, ReplicaQuery},
    state_type::{StateType, user_command},
};
use crate::{
    consensus::{LogIndex, NodeId, StateRole},
    env::{Instant, sync::Mutex},
    group::GroupId,
    node::{
        Consistency, Handle, NodeStatus, Outcome, RejectionReason, Ticket, internals::HandleExt as _,
        internals::Outcomes,
    },
    protocol::{Read, ReadResult, Replies},
    sessions::{SessionResponse, SessionUsage},
    task::{sleep, until},
    util::blocking_pool::BlockingPool,
};

/// A running replica of a group.
pub(crate) struct Replica {
    pub(crate) group: GroupId,
    pub(crate) node: Handle<ReplicaMachine>,
    state_type: StateType,
    versions: Arc<Versions>,
    failures: Arc<Failures>,
    read_threads: Arc<BlockingPool>,
    /// The [progress](Handle::current_call) of the state machine, and when it was first seen.
    latest_call: Mutex<Option<(u64, Instant)>>,
    session_usage: Arc<Mutex<SessionUsage>>,
    /// The last status and the evictions of the main group's previous replica. A repair or a skip restarts
    /// the replica, but counters must not fall while the server runs.
    earlier_status: Option<Box<NodeStatus>>,
    earlier_evictions: u64,
}

impl Replica {
    pub(crate) fn id(&self) -> NodeId {
        self.node.id()
    }

    pub(crate) fn session_usage(&self) -> SessionUsage {
        let mut usage = *self.session_usage.lock();
        usage.evictions += self.earlier_evictions;
        usage
    }

    /// Returns the status of the node. Its counts include those of the earlier replicas.
    fn cumulative_status(&self) -> NodeStatus {
        let mut status = self.node.status();
        if let Some(earlier) = &self.earlier_status {
            status.add_counts(earlier);
        }
        status
    }

    /// Returns whether the replica leads its group, as far as it knows.
    pub(crate) fn leads(&self) -> bool {
        self.node.status().core.role == StateRole::Leader
    }

    /// Returns the index of the log at which the state has failed, if the replica is [halted](failure).
    pub(crate) fn failed_at(&self) -> Option<LogIndex> {
        self.failures.of(self.group).map(|failure| failure.index)
    }

    /// Returns for how long the state machine has been in its current call, since this method first saw it.
    pub(crate) fn time_in_call(&self) -> Duration {
        let Some((_, progress)) = self.node.current_call() else { return Duration::ZERO };
        let mut latest = self.latest_call.lock();
        match *latest {
            Some((seen, since)) if seen == progress => since.elapsed(),
            Some(_) | None => {
                *latest = Some((progress, Instant::now()));
                Duration::ZERO
            }
        }
    }

    /// Returns the version of the state that is active.
    pub(crate) fn state_version(&self) -> u32 {
        self.versions.active(self.group)
    }

    /// Returns the latest version of the state that the program supports.
    pub(crate) fn known_version(&self) -> u32 {
        self.state_type.version
    }

    /// Proposes commands of sessions, unless servers with older programs could not apply one of them.
    pub(crate) fn propose(&self, commands: Vec<Bytes>) -> Ticket<Replies> {
        if let Some(index) = self.failed_at() {
            return Ticket::rejected(RejectionReason::StateMachineFailed { index });
        }
        if self.is_version_pending(&commands) {
            return Ticket::rejected(RejectionReason::VersionPending);
        }
        self.node.propose_batch(commands, None, Outcomes::each)
    }

    /// Proposes a command of the library. A replica that is halted adds it to the log too.
    pub(crate) fn submit(&self, command: Bytes) -> Ticket<SessionResponse> {
        self.node.propose(command)
    }

    /// Returns whether a command was introduced in a later version of the state than the active one. The
    /// commands are decoded only during an update.
    fn is_version_pending(&self, commands: &[Bytes]) -> bool {
        let is_outdated = self.known_version() > 1 && self.state_version() < self.known_version();
        // A node that has stopped refuses the command with a better reason.
        is_outdated
            && self.node.stop_reason().is_none()
            && commands
                .iter()
                .filter_map(user_command)
                .any(|command| (self.state_type.introduced_in)(&command) > self.state_version())
    }

    /// Waits until the replica has applied everything that was committed before this call (thesis §6.4), or
    /// has passed over it if it is halted.
    pub(crate) fn read_barrier(&self) -> Ticket<()> {
        self.node.query_uncounted(ReplicaQuery(Box::new(|_, _| {})), Consistency::Linearizable)
    }

    /// Waits until a quorum has confirmed the leader, or has elected another one. A new leader accepts
    /// commands at once, but confirms a read only when it has committed an entry.
    pub(crate) async fn await_leader(&self) -> Outcome<()> {
        let elected = self.node.next_leader();
        let confirmed = until(async { drop(elected.await) }, self.read_barrier()).await;
        confirmed.unwrap_or(Outcome::Applied(()))
    }

    /// Waits until the replica has applied what it knows to be committed. This needs no leader.
    pub(crate) fn local_barrier(&self) -> Ticket<()> {
        self.barrier_at(self.node.status().core.hard_state.commit)
    }

    /// Waits until the replica has applied the entry at `index`.
    pub(crate) fn barrier_at(&self, index: LogIndex) -> Ticket<()> {
        self.node.query_uncounted(ReplicaQuery(Box::new(|_, _| {})), Consistency::AtLeast(index))
    }

    /// Reads the state until `check` returns `Some`. The first read has this consistency, and it is repeated
    /// whenever the state has changed. Returns `None` after `limit`. Calls `on_waiting` if the first read has
    /// found nothing.
    pub(crate) async fn wait_until<T: Send + 'static>(
        &self,
        mut options: ReadOptions,
        check: Arc<impl Fn(&dyn Any) -> Option<T> + Send + Sync + ?Sized + 'static>,
        limit: Duration,
        on_waiting: impl Fn(),
    ) -> Outcome<Option<Result<T, ReadFailure>>> {
        let mut end = sleep(limit);
        loop {
            let (watcher, change) = NextChange::new();
            let check = Arc::clone(&check);
            match self
                .run_read(options, Some(watcher), move |state| check(state))
                .await
                .map(Result::transpose)
            {
                Outcome::Applied(None) => on_waiting(),
                end @ (Outcome::Applied(Some(_)) | Outcome::Rejected(_) | Outcome::Unknown(_)) => {
                    return end;
                }
            }
            // The state of a replica never goes back, so later reads see at least what the first one has
            // seen.
            options.consistency = Consistency::Local;
            match until(&mut end, change.wait()).await {
                Some(Outcome::Applied(())) => {}
                Some(rejected) => return rejected.map(|()| None),
                None => return Outcome::Applied(None),
            }
        }
    }

    /// Returns the function that answers a read from a state. It gives up on a value of much more than
    /// `max_bytes`.
    pub(crate) fn evaluator(&self, read: Read, max_bytes: usize) -> impl Fn(&dyn Any) -> ReadResult + use<> {
        let StateType { query, encode, .. } = self.state_type;
        move |state| match &read {
            Read::Query(bytes) => query(state, bytes, max_bytes),
            Read::Watch { query: bytes, seen } => {
                let result = query(state, bytes, max_bytes);
                if matches!(&result, ReadResult::Value(value) if value == seen) {
                    ReadResult::Unchanged
                } else {
                    result
                }
            }
            Read::State => encode(state, max_bytes),
        }
    }
}
