//! The status of a running node.

pub(crate) mod display;
pub(crate) mod failure;
pub(crate) mod metrics;

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize, Serializer};

use self::failure::Failure;
use crate::{
    consensus::{LogIndex, NodeId, ProgressState, Status},
    error::StopReason,
    health::Conditions,
    leadership::guard::SharedGuard,
};

/// A point-in-time view of a node's status. Displays as one line per cluster member, followed by the node's
/// [conditions](Self::conditions):
///
/// ```text
/// n1 (leader, term 7): log up to 1210, committed 1204, applied 1204
///   n1: leader, 0 behind
///   n2: follower, 6 behind, heard 0 ms ago, replicating
///   n3: follower, 900 behind, heard 12500 ms ago, silent
///   ! n3 is not responding; check that it is running and that the network works in both directions
/// ```
///
/// Only the leader knows the other members' progress, because a follower hears only from its leader. Ask the
/// leader for the status of the whole cluster.
///
/// The status can be serialized, for example as JSON for a metrics endpoint. The output has the public fields, with
/// `stopped` as a message, and the conditions.
/// Node IDs are numbers. JavaScript rounds those above 2<sup>53</sup>, such as the incarnations of logs that were
/// created with 64-bit IDs.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The status of the consensus algorithm. May be up to one tick out of date.
    pub core: Status,
    /// The index of the first log entry. Earlier entries have been compacted. May be up to one tick out of date.
    pub first_index: LogIndex,
    /// The last index that the latest snapshot covers, or 0 if there is none. May be up to one tick out of date.
    pub snapshot_index: LogIndex,
    /// The leader's commit index, as far as this node has heard. It may be beyond the end of this node's log.
    pub leader_commit: LogIndex,
    /// The number of commands and queries in the node's queue.
    pub queued_requests: usize,
    /// The number of messages from peers in the node's queue.
    pub queued_messages: usize,
    /// The number of commands awaiting an outcome. May be up to one tick out of date.
    pub waiting_proposals: usize,
    /// The number of queries awaiting an answer. May be up to one tick out of date.
    pub waiting_queries: usize,
    /// The number of [`Ready`](crate::consensus::Ready)s that storage is writing. The value may be up to one
    /// tick out of date.
    pub readys_being_written: usize,
    /// The number of committed entries dispatched to the state machine but not yet applied. The value may be
    /// up to one tick out of date.
    pub entries_being_applied: u64,
    /// Whether the storage is full, in which case a leader rejects commands. The value may be up to one tick
    /// out of date.
    pub is_storage_full: bool,
    /// Counts of events since the node was started. The counts may be up to one tick out of date.
    pub counters: Counters,
    /// Whether the node is quiesced because its group is idle. The rest of the status is then from the time
    /// when it quiesced.
    pub is_quiesced: bool,
    /// The time since the node last received a message from each other member, in whole ticks. Members that
    /// it has never heard from are omitted.
    pub last_heard: Vec<(NodeId, Duration)>,
    /// The members from which this leader has received nothing for two election timeouts. Empty if the node
    /// is not the leader.
    pub unresponsive_members: Vec<NodeId>,
    /// The members that respond to this leader and lack entries, but have acknowledged none for five seconds
    /// (or five election timeouts, if that is longer). Empty if the node is not the leader.
    pub stalled_members: Vec<NodeId>,
    /// The latest leadership guard of this node. It may have expired.
    #[serde(skip)]
    pub(crate) guard: Option<Arc<SharedGuard>>,
    /// Why this replica of a `Server` no longer applies commands. If set, `core.applied` also counts the
    /// entries skipped since the failure. The value may be up to one tick out of date.
    #[serde(serialize_with = "serialize_failure")]
    pub failure: Option<Arc<Failure>>,
    /// The reason why the node stopped, or `None` while it is running. A stopped node is reported as a
    /// follower without a leader.
    #[serde(serialize_with = "serialize_stopped")]
    pub stopped: Option<StopReason>,
    #[serde(serialize_with = "serialize_conditions")]
    pub(crate) conditions: Conditions,
}

fn serialize_failure<S: Serializer>(failure: &Option<Arc<Failure>>, output: S) -> Result<S::Ok, S::Error> {
    failure.as_deref().serialize(output)
}

fn serialize_stopped<S: Serializer>(reason: &Option<StopReason>, output: S) -> Result<S::Ok, S::Error> {
    reason.as_ref().map(StopReason::to_string).serialize(output)
}

fn serialize_conditions<S: Serializer>(conditions: &Conditions, output: S) -> Result<S::Ok, S::Error> {
    conditions.list().serialize(output)
}

/// Counts of events since the node was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Counters {
    /// Logical clock ticks processed.
    pub ticks: u64,
    /// `Ready`s produced by the consensus core.
    pub readys: u64,
    /// `Ready`s written to storage, excluding those with nothing to write.
    pub readys_written: u64,
    /// Log entries written.
    pub entries_written: u64,
    /// Storage fsyncs.
    pub syncs: u64,
    /// The number of times this node learned of a leader: either a new one, or the same one after a
    /// leaderless period.
    pub leader_changes: u64,
    /// Messages from peers that were processed.
    pub messages: u64,
    /// Messages rejected because no correct peer would send them. The usual cause is a duplicate node ID or a
    /// wrong address.
    pub messages_rejected: u64,
    /// Messages from peers that were dropped because the queue was full.
    pub messages_dropped: u64,
    /// Commands and queries rejected because the queue was full
    /// ([`Options::max_pending_requests`](crate::Options::max_pending_requests)).
    pub requests_rejected: u64,
    /// Log entries applied.
    pub entries_applied: u64,
    /// State machine snapshots created and saved.
    pub snapshots_created: u64,
    /// Snapshots that could not be created or saved. The log keeps growing while snapshots fail.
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

/// A group member as seen by one of the group's nodes. Returned by [`NodeStatus::members`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's ID. In a `ReplicaStatus`, this is the ID of the member's server.
    pub id: NodeId,
    /// The member's role.
    pub role: ReplicaRole,
    /// The index up to which the member's log is known to match the leader's. Available only on the leader.
    pub matched: Option<u64>,
    /// The member's replication state. Available only on the leader, and only for other members.
    pub progress: Option<ProgressState>,
    /// Milliseconds since the node last received a message from this member. `None` for the node itself, or
    /// if no message was ever received.
    pub last_heard_ms: Option<u64>,
    /// Whether the member is [unresponsive](NodeStatus::unresponsive_members).
    pub is_silent: bool,
}

/// A replica's role in its group. Displays in lowercase.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReplicaRole {
    /// The group's leader.
    Leader,
    /// A voter that is neither leading nor campaigning.
    #[default]
    Follower,
    /// A voter that is requesting votes or pre-votes.
    Candidate,
    /// A voter that is being removed or demoted.
    Leaving,
    /// A non-voting member.
    Learner,
    /// A replica that has stopped or is being restarted.
    Stopped,
}

impl NodeStatus {
    /// Returns whether the status differs from `before` in a way that
    /// [`Handle::status_changes`](crate::Handle::status_changes) reports.
    pub(super) fn differs_from(&self, before: &Self) -> bool {
        let watched = |it: &Self| (it.core.leader, it.core.role, it.is_storage_full, it.stopped.is_some());
        watched(self) != watched(before)
            || self.core.membership != before.core.membership
            || self.unresponsive_members != before.unresponsive_members
            || self.failure != before.failure
    }

    /// Returns the index of the last entry that the state machine has applied.
    pub fn applied(&self) -> u64 {
        self.failure.as_ref().map_or(self.core.applied.0, |failure| failure.index.0.saturating_sub(1))
    }

    /// Returns whether to wake the threads waiting for a status change or a leadership guard.
    pub(super) fn must_notify(&self, before: &Self) -> bool {
        let guard = |status: &Self| status.guard.as_ref().map(Arc::as_ptr);
        self.differs_from(before) || guard(self) != guard(before)
    }
}
