//! The status of a node.

use alloc::{sync::Arc, vec::Vec};

use super::{
    progress,
    quorum::Membership,
    raft::role::StateRole,
    raw_node::RawNode,
    storage::{HardState, Snapshot},
    types::{LogIndex, NodeId},
};

/// The status of a node at one moment, for people and for tests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The id of the node.
    pub id: NodeId,
    /// Its term, its vote, and its commit index.
    pub hard_state: HardState,
    /// Its role.
    pub role: StateRole,
    /// The leader of its term, if it knows the leader.
    pub leader: Option<NodeId>,
    /// The membership of the cluster.
    pub membership: Membership,
    /// The last entry in its log.
    pub last_index: LogIndex,
    /// The last entry that is durable on this node.
    pub durable: LogIndex,
    /// The last entry that its state machine has applied.
    pub applied: LogIndex,
    /// On a leader, the progress of each other member. Otherwise this is empty.
    pub progress: Vec<(NodeId, Progress)>,
    /// On a leader, the size of the entries that are not committed yet, or not durable on its own disk.
    pub uncommitted_bytes: usize,
    /// The number of reads that are in progress. On a leader, this includes those of followers.
    pub pending_reads: usize,
    /// The number of messages that were ignored because they came too late, since the node has started.
    pub ignored: u64,
    /// The elections in which this node was a candidate, since it has started.
    pub elections: Elections,
}

/// A follower, as its leader sees it (Figure 2, `matchIndex` and `nextIndex`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Progress {
    /// Up to this index, the follower's log is equal to the leader's, and durable.
    pub matched: LogIndex,
    /// The first entry of the next append.
    pub next: LogIndex,
    /// How the leader sends appends to this follower at the moment.
    pub state: ProgressState,
    /// Whether the leader waits for an answer before it sends more.
    pub paused: bool,
    /// While the leader replicates, the number of appends that are not acknowledged yet.
    pub inflight_messages: usize,
    /// The size of their entries, in bytes.
    pub inflight_bytes: usize,
    /// The snapshot that was sent last, until appends continue after it. Do not compact the log beyond it
    /// meanwhile, or the follower will need another one.
    pub snapshot: Option<Arc<Snapshot>>,
    /// How often a snapshot was sent since the follower has last accepted appends.
    pub snapshot_attempts: u32,
    /// Whether the follower has answered since the last check for a quorum.
    pub recent_active: bool,
}

/// How a leader sends appends to one follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "lowercase"))]
pub enum ProgressState {
    /// The leader does not know up to where the logs are equal. It sends one append at a time to find out.
    Probe,
    /// The leader sends appends without waiting for the answers, within a window.
    Replicate,
    /// The leader has sent a snapshot, and sends no appends meanwhile.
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

/// The elections in which a node was a candidate, since it has started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Elections {
    /// How often it has asked for pre-votes.
    pub pre_votes: u64,
    /// How often it has started an election.
    pub begun: u64,
    /// How often it was elected.
    pub won: u64,
}

impl Elections {
    /// How often it was not elected. `role` is its current role: if that is candidate, the latest election is
    /// still open.
    #[must_use]
    pub fn lost(&self, role: StateRole) -> u64 {
        self.begun - self.won - u64::from(role == StateRole::Candidate)
    }
}

impl RawNode {
    /// The id of this node.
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

    /// The current term, vote and commit index. They may not be durable yet.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.raft.hard_state()
    }

    /// The last entry that counts as applied. After [`advance`](Self::advance), the state machine is there.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.raft.log.applied()
    }

    /// The membership in effect.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.raft.membership
    }

    /// Whether this node is idle, so that its driver may stop ticking it until something happens.
    ///
    /// A follower is idle if it knows its leader, and its whole log is committed and applied. A leader is
    /// idle if, as far as it knows, this is also true of its followers. Followers that `is_silent` names are
    /// left out, but the others must be a quorum together with the leader. In both cases nothing else may be
    /// in progress, such as a read or a transfer.
    ///
    /// Before a driver stops ticking a leader, it must call [`expire_lease`](Self::expire_lease). While it
    /// does not tick a follower, it has to find out in another way whether the leader still runs.
    #[must_use]
    pub fn can_quiesce(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        !self.has_ready() && self.raft.can_quiesce(is_silent)
    }

    /// The index up to which all changes of membership are settled. Once a change is settled, any majority of
    /// the new voters can elect a leader, and servers that were removed may be switched off.
    ///
    /// Compare it with the index of a change that was among
    /// [`Ready::conf_changes`](crate::Ready::conf_changes). The index of a change that was only proposed is
    /// not enough, because the leader of a later term may put another entry there.
    ///
    /// A change is settled soon after the leader has [put it in effect](crate::Ready::conf_changes). Tell an
    /// operator only then that it is done. A node that loses leadership before that does not learn of it. In
    /// that case, look at the membership on the new leader, and propose the change again if it is missing
    /// there.
    #[must_use]
    pub fn settled(&self) -> LogIndex {
        self.raft.settled()
    }

    /// Everything about this node, for people and for tests.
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
    fn an_election_is_lost_when_it_is_over_and_was_not_won() {
        let elections = Elections { pre_votes: 9, begun: 5, won: 2 };
        assert_eq!(elections.lost(StateRole::Candidate), 2, "the fifth is still open");
        assert_eq!(elections.lost(StateRole::Follower), 3);
    }
}
