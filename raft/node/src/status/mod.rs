//! The status of a running node.

pub(crate) mod display;
pub(crate) mod failure;
pub(crate) mod metrics;

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use self::failure::Failure;
use crate::{
    consensus::{LogIndex, NodeId, ProgressState, Status},
    error::StopReason,
    health::Conditions,
    leadership::guard::SharedGuard,
};

/// The status of a node at one moment. It prints with a line for each member of the cluster, followed by its
/// [conditions](Self::conditions):
///
/// ```text
/// n1 (leader, term 7): log up to 1210, committed 1204, applied 1204
///   n1: leader, 0 behind
///   n2: follower, 6 behind, heard 0 ms ago, replicating
///   n3: follower, 900 behind, heard 12500 ms ago, silent
///   ! n3 does not answer: check that it is running, and that it and this node can reach each other
/// ```
///
/// Only a leader knows the progress of the other members. A follower only hears from its leader. So ask the
/// leader for the status of the cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The status of the consensus algorithm; at most a tick old.
    pub core: Status,
    /// The leader's commit index, as far as this node has heard. It may be beyond the end of this node's log.
    pub leader_commit: LogIndex,
    /// The number of commands and queries in the node's queue.
    pub queued_requests: usize,
    /// The number of messages from peers in the node's queue.
    pub queued_messages: usize,
    /// The number of commands that wait for their outcome; at most a tick old.
    pub waiting_proposals: usize,
    /// The number of queries that wait for their answer; at most a tick old.
    pub waiting_queries: usize,
    /// The number of [`Ready`](crate::consensus::Ready)s that storage is writing; at most a tick old.
    pub readys_being_written: usize,
    /// The number of committed entries that the state machine was given and has not applied yet; at most a
    /// tick old.
    pub entries_being_applied: u64,
    /// Whether the storage is full. A leader then refuses commands. At most a tick old.
    pub is_storage_full: bool,
    /// Counts of events since the node was started; at most a tick old.
    pub counters: Counters,
    /// Whether the node is quiesced because its group is idle. The rest of the status is then from the time
    /// when it quiesced.
    pub is_quiesced: bool,
    /// The time since the node last received a message from each other member, in whole ticks. A member from
    /// which it has never received one is missing.
    pub last_heard: Vec<(NodeId, Duration)>,
    /// The members from which this leader has received nothing for two election timeouts. Empty if the node
    /// is not the leader.
    pub silent_members: Vec<NodeId>,
    /// The latest leadership guard of this node. It may have expired.
    pub(crate) guard: Option<Arc<SharedGuard>>,
    /// Why this replica of a `Server` no longer applies commands. `core.applied` then also counts the entries
    /// that it has passed over. At most a tick old.
    pub failure: Option<Arc<Failure>>,
    /// The reason why the node has stopped, or `None` while it is running. A node that has stopped is a
    /// follower without a leader.
    pub stopped: Option<StopReason>,
    pub(crate) conditions: Conditions,
}

/// Counts of events since the node was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Counters {
    /// The ticks of the node's clock.
    pub ticks: u64,
    /// The `Ready`s that the consensus algorithm has produced.
    pub readys: u64,
    /// The `Ready`s that had something to write, and were written.
    pub readys_written: u64,
    /// Log entries written.
    pub entries_written: u64,
    /// The number of syncs of the storage.
    pub syncs: u64,
    /// How often this node has learned of a leader: a new one, or the same one after a time without a leader.
    pub leader_changes: u64,
    /// Messages from peers that were processed.
    pub messages: u64,
    /// Messages that were rejected because no correct peer sends them. Usually two nodes have the same id, or
    /// an address is wrong.
    pub messages_rejected: u64,
    /// Messages from peers that were dropped because the queue was full.
    pub messages_dropped: u64,
    /// Commands and queries that were refused because the queue was full
    /// ([`Options::max_pending_requests`](crate::Options::max_pending_requests)).
    pub requests_rejected: u64,
    /// Log entries applied.
    pub entries_applied: u64,
    /// Snapshots of the state machine that were made and saved.
    pub snapshots_created: u64,
    /// Snapshots that could not be made or saved. The log then goes on growing.
    pub snapshots_failed: u64,
    /// Snapshots from a leader that were restored into the state machine.
    pub snapshots_restored: u64,
}

impl Counters {
    const fn add(&mut self, other: Self) {
        self.ticks += other.ticks;
        self.readys += other.readys;
        self.readys_written += other.readys_written;
        self.entries_written += other.entries_written;
        self.syncs += other.syncs;
        self.leader_changes += other.leader_changes;
        self.messages += other.messages;
        self.messages_rejected += other.messages_rejected;
        self.messages_dropped += other.messages_dropped;
        self.requests_rejected += other.requests_rejected;
        self.entries_applied += other.entries_applied;
        self.snapshots_created += other.snapshots_created;
        self.snapshots_failed += other.snapshots_failed;
        self.snapshots_restored += other.snapshots_restored;
    }
}

/// A member of a group, as one of its nodes sees it. [`NodeStatus::members`] returns these.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The id of the member. In a `ReplicaStatus`, it is that of its server.
    pub id: NodeId,
    /// Its role.
    pub role: ReplicaRole,
    /// The index up to which the member's log is known to be equal to the leader's. Only a leader knows it.
    pub matched: Option<u64>,
    /// How the leader sends entries to the member. Only a leader knows it, and only of the others.
    pub progress: Option<ProgressState>,
    /// The time since the node last received a message from this member, in milliseconds. `None` for the node
    /// itself, and if there never was a message.
    pub last_heard_ms: Option<u64>,
    /// Whether the member is one of the [silent ones](NodeStatus::silent_members).
    pub is_silent: bool,
}

/// What a replica does in its group. It prints in lower case.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReplicaRole {
    /// It leads.
    Leader,
    /// It votes.
    #[default]
    Follower,
    /// It asks for votes or pre-votes.
    Candidate,
    /// It votes, but is being removed or demoted.
    Leaving,
    /// It has no vote.
    Learner,
    /// It has stopped, or is being restarted.
    Stopped,
}

impl NodeStatus {
    /// Returns whether anything has changed since `before` that
    /// [`Handle::status_changes`](crate::Handle::status_changes) reports.
    pub(super) fn differs_from(&self, before: &Self) -> bool {
        let watched = |it: &Self| (it.core.leader, it.core.role, it.is_storage_full, it.stopped.is_some());
        watched(self) != watched(before)
            || self.core.membership != before.core.membership
            || self.silent_members != before.silent_members
            || self.failure != before.failure
    }

    /// Returns the index of the last entry that the state machine has applied.
    pub fn applied(&self) -> u64 {
        self.failure.as_ref().map_or(self.core.applied.0, |failure| failure.index.0.saturating_sub(1))
    }

    /// Returns whether to wake the threads that wait for changes of the status, or for a leadership guard.
    pub(super) fn must_notify(&self, before: &Self) -> bool {
        let guard = |status: &Self| status.guard.as_ref().map(Arc::as_ptr);
        self.differs_from(before) || guard(self) != guard(before)
    }
}
