//! The replicas on a server. The application's types are erased here: higher-level modules see commands and
//! replies only as bytes, so they are compiled once instead of once per state machine type.

mod config;
mod database;
mod digests;
mod factory;
mod failure;
mod feed;
mod gaps;
mod machine;
mod metadata_cache;
mod reads;
mod replicas;
mod runtime;
mod service;
mod slot;
mod state_type;
mod versions;
mod watchers;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

#[cfg(test)]
pub(crate) use self::machine::tests as test_support;
pub(crate) use self::{
    config::named_group_config,
    digests::Digests,
    factory::{ReplicaFactory, Stores},
    failure::Failures,
    feed::{Event, FeedEnd, Subscriber},
    gaps::Position,
    metadata_cache::MetadataCache,
    reads::{ReadFailure, ReadOptions, read_threads},
    replicas::{Replicas, Suspended},
    runtime::{Resources, Runtime},
    service::ReplicaRead,
    slot::{CloseReason, ReplicaSlot, STOP_TIMEOUT},
    versions::Versions,
};
use self::{
    gaps::Gaps,
    machine::{ReplicaMachine, ReplicaQuery},
    state_type::StateType,
};
pub(crate) use crate::node::GroupConfig;
use crate::{
    consensus::{LogIndex, NodeId, StateRole},
    env::{Instant, sync::Mutex},
    group::GroupId,
    health::Conditions,
    node::{
        Consistency, Handle, NodeStatus, Ticket,
        internals::{HandleExt as _, Outcomes},
    },
    sessions::{SessionResponse, SessionUsage},
    util::blocking_pool::BlockingPool,
};

/// A running replica of a group.
pub(crate) struct Replica {
    pub(crate) group: GroupId,
    pub(crate) node: Handle<ReplicaMachine>,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) gaps: Gaps,
    state_type: &'static StateType,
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

    /// Proposes a library-internal command, even if the replica is halted. The metrics do not count it.
    pub(crate) fn submit(&self, command: Bytes) -> Ticket<SessionResponse> {
        self.node.propose_batch(vec![command], None, |_| 0, Outcomes::only)
    }

    /// Like [`submit`](Self::submit), for commands that are applied in order.
    pub(crate) fn submit_all(&self, commands: Vec<Bytes>) -> Ticket<Vec<SessionResponse>> {
        self.node.propose_batch(commands, None, |_| 0, Outcomes::all)
    }

    /// Waits until the replica has applied everything committed before this call (thesis §6.4). A halted
    /// replica advances past those entries without applying them.
    pub(crate) fn read_barrier(&self) -> Ticket<()> {
        self.node.query_uncounted(ReplicaQuery(Box::new(|_, _| {})), Consistency::Linearizable)
    }

    /// Waits until the replica has applied its log up to its own commit index. Requires no leader.
    pub(crate) fn local_barrier(&self) -> Ticket<()> {
        self.barrier_at(self.node.status().core.hard_state.commit)
    }

    /// Waits until the replica has applied the entry at `index`.
    pub(crate) fn barrier_at(&self, index: LogIndex) -> Ticket<()> {
        self.node.query_uncounted(ReplicaQuery(Box::new(|_, _| {})), Consistency::AtLeast(index))
    }
}
