//! The status of a node.

use alloc::{sync::Arc, vec::Vec};

use super::{
    progress,
    quorum::Membership,
    raft::role::StateRole,
    raw_node::RawNode,
    storage::{HardState, Snapshot, StorageError},
    types::{LogIndex, NodeId},
};

/// A point-in-time view of a node, for diagnostics and tests.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Status {
    /// The node's ID.
    pub id: NodeId,
    /// The node's term, vote and commit index.
    pub hard_state: HardState,
    /// The node's role.
    pub role: StateRole,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// On a leader, the leader that it followed before its election, if any.
    pub replaced_leader: Option<NodeId>,
    /// The membership of the cluster.
    pub membership: Membership,
    /// The index of the last log entry.
    pub last_index: LogIndex,
    /// The last entry that is durable on this node.
    pub durable: LogIndex,
    /// The state machine's applied index.
    pub applied: LogIndex,
    /// On a leader, the progress of each other member. Otherwise this is empty.
    pub progress: Vec<(NodeId, Progress)>,
    /// On a leader, the size of the entries that are not committed yet, or not durable on its own disk.
    pub uncommitted_bytes: usize,
    /// The number of reads that are in progress. On a leader, this includes followers' reads.
    pub pending_reads: usize,
    /// The number of stale messages ignored since startup.
    pub ignored: u64,
    /// This node's election counters since startup.
    pub elections: Elections,
}

/// The leader's view of one follower (Figure 2, `matchIndex` and `nextIndex`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Progress {
    /// The match index: the follower's log is durable and matches the leader's up to here.
    pub matched: LogIndex,
    /// The first entry of the next append.
    pub next: LogIndex,
    /// The current replication mode.
    pub state: ProgressState,
    /// Whether the leader is waiting for a response before sending more.
    pub paused: bool,
    /// The number of unacknowledged appends in the `Replicate` state.
    pub inflight_messages: usize,
    /// The total size of the in-flight entries, in bytes.
    pub inflight_bytes: usize,
    /// The most recently sent snapshot, retained until replication resumes. Do not compact the log past it in
    /// the meantime, or the follower will need another snapshot. It is serialized as the ID of its last entry.
    #[cfg_attr(feature = "serde", serde(serialize_with = "serialize_last"))]
    pub snapshot: Option<Arc<Snapshot>>,
    /// The number of snapshots sent since the follower last received one or accepted appends.
    pub snapshot_attempts: u32,
    /// Whether the follower has responded since the last quorum check.
    pub recent_active: bool,
}

#[cfg(feature = "serde")]
fn serialize_last<S: serde::Serializer>(
    snapshot: &Option<Arc<Snapshot>>,
    output: S,
) -> Result<S::Ok, S::Error> {
    serde::Serialize::serialize(&snapshot.as_ref().map(|snapshot| snapshot.last), output)
}

/// How a leader sends appends to one follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "lowercase"))]
pub enum ProgressState {
    /// The leader does not know how far the logs match, and sends one append at a time to find out.
    Probe,
    /// The leader pipelines appends within a flow control window.
    Replicate,
    /// A snapshot is in flight, and appends are paused.
    Snapshot,
}

impl Progress {
    fn of(progress: &progress::Progress) -> Self {
        let (state, inflight_messages, inflight_bytes) = match &progress.state {
            progress::ProgressState::Probe { .. } => (ProgressState::Probe, 0, 0),
            progress::ProgressState::Replicate { inflight } => {
                (ProgressState::Replicate, inflight.len(), inflight.bytes())
            }
            progress::ProgressState::Snapshot { .. } => (ProgressState::Snapshot, 0, 0),
        };
        let progress::Progress { matched, next, snapshot_attempts, recent_active, .. } = *progress;
        let paused = !progress.may_append();
        let snapshot = progress.snapshot.clone();
        Self {
            matched,
            next,
            state,
            paused,
            inflight_messages,
            inflight_bytes,
            snapshot,
            snapshot_attempts,
            recent_active,
        }
    }

    /// The last entry that the follower has, or will have when the snapshot has arrived. It still needs the
    /// leader's log after this entry.
    #[must_use]
    pub fn covered(&self) -> LogIndex {
        self.snapshot.as_ref().map_or(self.matched, |snapshot| snapshot.last.index.max(self.matched))
    }
}

/// Counts a node's own election attempts since startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Elections {
    /// The number of pre-vote rounds started.
    pub pre_votes: u64,
    /// The number of elections started.
    pub started: u64,
    /// The number of elections won.
    pub won: u64,
}

impl Elections {
    /// The number of elections lost. If the node's current `role` is candidate, its latest election is
    /// undecided and not counted.
    #[must_use]
    pub fn lost(&self, role: StateRole) -> u64 {
        self.started - self.won - u64::from(role == StateRole::Candidate)
    }
}

impl RawNode {
    /// This node's ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.raft.id
    }

    /// The leader of the current term, if this node knows it.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.leader()
    }

    /// The role of this node.
    #[must_use]
    pub fn role(&self) -> StateRole {
        self.raft.role.kind()
    }

    /// On a leader, the total size of the entries that are not committed yet, or not durable on its own disk.
    /// Otherwise 0.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.raft.role.as_leader().map_or(0, |leader| leader.uncommitted_bytes)
    }

    /// Whether [`Config::max_uncommitted_bytes`](crate::Config::max_uncommitted_bytes) leaves room for proposals of
    /// this size, to append or to forward.
    #[doc(hidden)]
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        let leader = self.raft.role.as_leader();
        let used = leader.map_or_else(|| self.raft.forwards.bytes(), |leader| leader.uncommitted_bytes);
        self.raft.config.has_room(used, bytes)
    }

    /// The current term, vote and commit index. They may not be durable yet.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.raft.hard_state()
    }

    /// The applied index. Matches the state machine after [`advance`](Self::advance).
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.raft.log.applied()
    }

    /// The index of the first log entry. Earlier entries have been compacted.
    ///
    /// # Errors
    /// [`StorageError`] if the storage cannot be read.
    pub fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.raft.log.first_index()
    }

    /// The membership in effect.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.raft.membership
    }

    /// Whether this node is idle, so that its driver may stop ticking it until something happens.
    ///
    /// A follower is idle if it knows its leader and its whole log is committed and applied. A leader is idle
    /// if its whole log is committed and applied and, as far as it knows, its followers are idle too.
    /// Followers for which `is_silent` returns true are ignored, provided that the rest form a quorum with
    /// the leader. In either role, no other operation, such as a read or a transfer, may be in progress.
    ///
    /// The driver must call [`expire_lease`](Self::expire_lease) before it stops ticking a leader. While a
    /// follower is not being ticked, the driver must detect leader failure by other means.
    #[must_use]
    pub fn can_quiesce(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        !self.has_ready() && self.raft.can_quiesce(is_silent)
    }

    /// The index up to which all membership changes are settled. Once a change is settled, any majority of
    /// the new voters can elect a leader, and removed servers may be shut down.
    ///
    /// Compare this with the index of a change reported in
    /// [`Ready::conf_changes`](crate::Ready::conf_changes). The index of a merely proposed change is not
    /// enough, because a later leader may overwrite that entry.
    ///
    /// A change settles soon after the leader [applies](crate::Ready::conf_changes) it. Do not report a
    /// change to an operator as complete until it has settled. A node that loses leadership before then never
    /// learns that the change settled. In that case, check the membership on the new leader, and propose the
    /// change again if it is missing.
    #[must_use]
    pub fn settled(&self) -> LogIndex {
        self.raft.settled()
    }

    /// Returns this node's full status, for diagnostics and tests.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.raft;
        let leader = raft.role.as_leader();
        let progress =
            leader.map(|leader| leader.progress.iter().map(|(node, p)| (node, Progress::of(p))).collect());
        Status {
            id: raft.id,
            hard_state: raft.hard_state(),
            role: raft.role.kind(),
            leader: raft.leader(),
            replaced_leader: if raft.is_leader() { raft.previous_leader } else { None },
            membership: raft.membership.clone(),
            last_index: raft.log.last_index(),
            durable: raft.log.durable(),
            applied: raft.log.applied(),
            progress: progress.unwrap_or_default(),
            uncommitted_bytes: self.uncommitted_bytes(),
            pending_reads: raft.pending_reads(),
            ignored: raft.ignored,
            elections: raft.elections,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undecided_election_is_not_counted_as_lost() {
        let elections = Elections { pre_votes: 9, started: 5, won: 2 };
        assert_eq!(elections.lost(StateRole::Candidate), 2, "the fifth election is undecided");
        assert_eq!(elections.lost(StateRole::Follower), 3);
    }
}
