//! The replicas on a server. The application's types are erased here: higher-level modules see commands and
//! replies only as bytes, so they are compiled once instead of once per state machine type.

mod config;
mod database;
mod digests;
mod factory;
pub(crate) mod failure;
mod machine;
mod metadata_cache;
mod reads;
mod replicas;
mod runtime;
mod slot;
mod state_type;
mod versions;
mod watchers;

use std::{any::Any, sync::Arc, time::Duration};

use bytes::Bytes;

#[cfg(test)]
pub(crate) use self::machine::tests as test_support;
pub(crate) use self::{
    config::named_group_config,
    digests::Digests,
    factory::{ReplicaFactory, Stores},
    failure::Failures,
    metadata_cache::MetadataCache,
    reads::{ReadFailure, ReadOptions, read_threads},
    replicas::{Replicas, Suspended},
    runtime::{Resources, Runtime},
    slot::{CloseReason, ReplicaSlot, STOP_TIMEOUT},
    versions::Versions,
    watchers::NextChange,
};
use self::{
    machine::{ReplicaMachine, ReplicaQuery},
    state_type::{StateType, user_command},
};
pub(crate) use crate::node::GroupConfig;
use crate::{
    consensus::{LogIndex, NodeId, StateRole},
    env::{Instant, sync::Mutex},
    group::GroupId,
    health::{Conditions, event},
    node::{
        Consistency, Handle, NodeStatus, Outcome, RejectionReason, Ticket, internals::HandleExt as _,
        internals::Outcomes,
    },
    protocol::{Read, ReadResult, Replies},
    sessions::{SessionResponse, SessionUsage},
    task::{sleep, until},
    util::{blocking_pool::BlockingPool, text::quote},
};

/// A running replica of a group.
pub(crate) struct Replica {
    pub(crate) group: GroupId,
    pub(crate) node: Handle<ReplicaMachine>,
    state_type: StateType,
    versions: Arc<Versions>,
    failures: Arc<Failures>,
    read_threads: Arc<BlockingPool>,
    conditions: Conditions,
    /// Whether the state machine is known to hold the group's initial state until it applies the first entry.
    has_initial_state: bool,
    /// The [progress](Handle::current_call) of the state machine, and when it was first seen.
    latest_call: Mutex<Option<(u64, Instant)>>,
    session_usage: Arc<Mutex<SessionUsage>>,
    /// The final status and eviction count of the main group's previous replica. A repair or skip restarts
    /// the replica, but counters must not decrease while the server is running.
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

    /// Returns the node's status, with counters accumulated across replica restarts.
    pub(crate) fn cumulative_status(&self) -> NodeStatus {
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

    /// Returns the log index at which the state machine failed, if the replica is [halted](failure).
    pub(crate) fn failed_at(&self) -> Option<LogIndex> {
        self.failures.of(self.group).map(|failure| failure.index)
    }

    /// Returns how long the state machine has been in its current call, measured from when this method first
    /// observed the call.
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

    /// Returns the active state machine version.
    pub(crate) fn state_version(&self) -> u32 {
        self.versions.active(self.group)
    }

    /// Returns the latest state machine version that the application supports.
    pub(crate) fn known_version(&self) -> u32 {
        self.state_type.version
    }

    /// Proposes session commands, unless servers running an older application version could not apply one of
    /// them.
    pub(crate) fn propose(&self, commands: Vec<Bytes>) -> Ticket<Replies> {
        if let Some(index) = self.failed_at() {
            return Ticket::rejected(RejectionReason::StateMachineFailed { index });
        }
        if self.is_version_pending(&commands) {
            return Ticket::rejected(RejectionReason::VersionPending);
        }
        self.node.propose_batch(commands, None, Outcomes::each)
    }

    /// Proposes a library-internal command, even if the replica is halted.
    pub(crate) fn submit(&self, command: Bytes) -> Ticket<SessionResponse> {
        self.node.propose(command)
    }

    /// Returns whether any command requires a newer state machine version than the active one. Commands are
    /// decoded only during a rolling upgrade.
    fn is_version_pending(&self, commands: &[Bytes]) -> bool {
        let is_outdated = self.known_version() > 1 && self.state_version() < self.known_version();
        // Skip the check if the node has stopped, because the node then rejects the command with a more
        // useful reason.
        is_outdated
            && self.node.stop_reason().is_none()
            && commands
                .iter()
                .filter_map(user_command)
                .any(|command| (self.state_type.introduced_in)(&command) > self.state_version())
    }

    /// Waits until the replica has applied everything committed before this call (thesis §6.4). A halted
    /// replica advances past those entries without applying them.
    pub(crate) fn read_barrier(&self) -> Ticket<()> {
        self.node.query_uncounted(ReplicaQuery(Box::new(|_, _| {})), Consistency::Linearizable)
    }

    /// Waits until a quorum confirms the leader or elects a new one. An election ends the wait on its own,
    /// because a new leader accepts commands immediately but confirms reads only after committing an entry.
    /// Returns `false` if the confirmation fails.
    pub(crate) async fn await_leader(&self) -> bool {
        let elected = self.node.next_leader();
        let confirmed = until(async { drop(elected.await) }, self.read_barrier()).await;
        confirmed.is_none_or(|outcome| outcome.applied().is_some())
    }

    /// Waits until the replica has applied its log up to its own commit index. Requires no leader.
    pub(crate) fn local_barrier(&self) -> Ticket<()> {
        self.barrier_at(self.node.status().core.hard_state.commit)
    }

    /// Waits until the replica has applied the entry at `index`.
    pub(crate) fn barrier_at(&self, index: LogIndex) -> Ticket<()> {
        self.node.query_uncounted(ReplicaQuery(Box::new(|_, _| {})), Consistency::AtLeast(index))
    }

    /// Runs `check` on the state, and again after each change, until it returns `Some`. The first read uses
    /// the consistency level in `options`. Returns `None` after `limit`. Calls `on_waiting` whenever `check`
    /// returns `None`.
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
            // A replica's state never regresses, so later local reads are at least as fresh as the first
            // read.
            options.consistency = Consistency::Local;
            match until(&mut end, change.wait()).await {
                Some(Ok(())) => {}
                Some(Err(reason)) => return Outcome::rejected(reason, None),
                None => return Outcome::Applied(None),
            }
        }
    }

    /// Returns a function that evaluates a read against a state. The function stops encoding and fails the
    /// read if the result far exceeds `max_bytes`.
    pub(crate) fn evaluator(&self, read: Read, max_bytes: usize) -> impl Fn(&dyn Any) -> ReadResult + use<> {
        let StateType { query, encode, .. } = self.state_type;
        let conditions = self.conditions.clone();
        let answer = move |state: &dyn Any, bytes: &[u8]| {
            query(state, bytes, max_bytes).unwrap_or_else(|error| {
                event!(conditions, "query_unknown", "rejected a client's query: {}", quote(error));
                ReadResult::UnknownQuery
            })
        };
        move |state| match &read {
            Read::Query(bytes) => answer(state, bytes),
            Read::Watch { query: bytes, seen } => {
                let result = answer(state, bytes);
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
