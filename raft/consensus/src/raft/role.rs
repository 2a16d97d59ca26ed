//! The roles of a node: follower, pre-candidate, candidate and leader, and the transitions between them
//! (Figure 4).
//!
//! Each role owns its state, which is dropped on a role change. The role, term and vote change only in this
//! file, except that `on_loss` restores a lost vote. Transitions send no messages.

use alloc::{boxed::Box, vec::Vec};

use slog::{debug, info};

use super::{
    Raft,
    leader_transfer::PendingTransfer,
    lost_entries::MatchedPrefix,
    proposals::{forwards::AcceptedForwards, reorder::ReorderBuffer},
    read_index::pending::LeaderReads,
};
use crate::{
    progress::{Progress, ProgressTracker},
    quorum::{JointConfig, VoteResult},
    types::{LogIndex, NodeId, Term, Tick},
};

// Every call checks the role. `repr(u8)` forces an explicit tag that loads in one instruction, instead of a
// niche-encoded tag that must be decoded.
#[repr(u8)]
pub(crate) enum Role {
    Follower { leader: Option<NodeId> },
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Box<Leader>),
}

/// The role of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "kebab-case"))]
pub enum StateRole {
    /// Receives entries from a leader, or waits for one.
    Follower,
    /// Asks the voters whether they would vote for it, before it starts an election.
    PreCandidate,
    /// Has started an election and is requesting votes.
    Candidate,
    /// Won the election for the current term.
    Leader,
}

impl StateRole {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Follower, Self::PreCandidate, Self::Candidate, Self::Leader];
}

/// Leader-only state.
pub(crate) struct Leader {
    pub(crate) progress: ProgressTracker,
    pub(crate) reads: LeaderReads,
    pub(crate) accepted: AcceptedForwards,
    pub(crate) reorder_buffer: ReorderBuffer,
    /// The leadership transfer in progress.
    pub(crate) transfer: Option<PendingTransfer>,
    /// Whether this leader has sent `TimeoutNow` in this term, which forfeits its lease. The message may
    /// arrive long after the transfer was aborted, and voters in the resulting election ignore the lease.
    pub(crate) has_sent_timeout_now: bool,
    /// The entry whose commit will settle the latest membership changes: see `conf_change.rs`.
    pub(crate) settling: Option<LogIndex>,
    /// The index of this term's first entry, the leader's initial no-op.
    pub(crate) first_of_term: LogIndex,
    /// The size of all entries after `uncommitted_after`. They are not committed yet, or not durable on this
    /// node.
    pub(crate) uncommitted_bytes: usize,
    pub(crate) uncommitted_after: LogIndex,
    /// When the last periodic heartbeats were sent.
    pub(crate) heartbeat_sent: Tick,
    /// The last log index at the previous tick. If a later entry is durable by the next tick, the disk is
    /// fast again.
    pub(crate) last_index_at_tick: LogIndex,
}

impl Leader {
    /// The node to which leadership is being transferred.
    pub(crate) fn transfer_target(&self) -> Option<NodeId> {
        self.transfer.as_ref().map(|transfer| transfer.to)
    }
}

impl Role {
    pub(crate) const fn kind(&self) -> StateRole {
        match self {
            Self::Follower { .. } => StateRole::Follower,
            Self::PreCandidate(_) => StateRole::PreCandidate,
            Self::Candidate(_) => StateRole::Candidate,
            Self::Leader(_) => StateRole::Leader,
        }
    }

    pub(crate) fn as_leader(&self) -> Option<&Leader> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    pub(crate) fn as_leader_mut(&mut self) -> Option<&mut Leader> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    /// Returns the follower's progress, if this node is the leader.
    pub(crate) fn progress_mut(&mut self, follower: NodeId) -> Option<&mut Progress> {
        self.as_leader_mut()?.progress.of_mut(follower)
    }
}

/// The vote or pre-vote responses received in an election.
#[derive(Default)]
pub(crate) struct Ballot {
    answers: Vec<(NodeId, bool)>,
    /// Whether the election is part of a leadership transfer.
    pub(crate) is_transfer: bool,
}

impl Ballot {
    /// Records a response. Only the first from each node counts, since the network may duplicate messages.
    pub(crate) fn record(&mut self, node: NodeId, granted: bool) {
        if self.answer(node).is_none() {
            self.answers.push((node, granted));
        }
    }

    pub(crate) fn answer(&self, node: NodeId) -> Option<bool> {
        self.answers.iter().find(|(voter, _)| *voter == node).map(|(_, granted)| *granted)
    }

    pub(crate) fn result(&self, voters: &JointConfig) -> VoteResult {
        voters.vote_result(|node| self.answer(node))
    }
}

impl Raft {
    /// Becomes a follower in `term`, which is the current term or a newer one. `leader` is its leader, if it
    /// is known.
    ///
    /// The vote is reset only when the term changes (§5.2, "at most one candidate in a given term"), so a
    /// leader that steps down within its term keeps its vote for itself.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.term, "term would regress from {} to {term}", self.term);
        // Each term has at most one leader (§5.2, Election Safety).
        let known = if term == self.term && leader.is_some() { self.leader() } else { None };
        debug_assert!(
            known.is_none() || known == leader,
            "two leaders in term {term}: {known:?} and {leader:?}"
        );
        if term > self.term {
            self.term = term;
            self.vote = None;
            self.matched_prefix = MatchedPrefix::default();
        }
        if leader.is_some() || self.is_leader() {
            self.election_backoff = 1;
            self.previous_leader = leader;
        }
        self.leave_role();
        self.role = Role::Follower { leader };
        self.restart_election_timer();
        self.conclude_transfer();
        match leader {
            // Not tagged "election", because this also fires when a restarted node discovers the existing
            // leader.
            Some(leader) => info!(self.logger, # "follow", "following leader {leader} in term {term}"),
            None => debug!(self.logger, "no known leader in term {term} -> follow"),
        }
    }

    /// Makes a leader a follower of the same term.
    pub(crate) fn step_down(&mut self) {
        if self.is_leader() {
            self.become_follower(self.term, None);
        }
    }

    /// Makes a follower forget its leader.
    ///
    /// Does nothing if lease reads are enabled, because the leader's lease depends on this node not voting
    /// for others.
    pub(crate) fn forget_leader(&mut self) {
        if self.config.lease_reads {
            return;
        }
        if let Role::Follower { leader } = &mut self.role {
            *leader = None;
            self.state_changed = true;
            self.reads.lose_all();
        }
    }

    /// §5.2: a server votes for at most one candidate in a term.
    pub(crate) fn vote_for(&mut self, candidate: NodeId) {
        debug_assert!(candidate != self.id, "{candidate} received its own vote request");
        let vote = self.vote.unwrap_or(candidate);
        assert!(
            vote == candidate,
            "already voted for {vote} in term {}, cannot vote for {candidate}",
            self.term
        );
        debug_assert!(!self.has_lost_entries(), "voting for {candidate} while missing acknowledged entries");
        self.vote = Some(candidate);
        self.vote_write = Some(self.log.next_write());
        self.state_changed = true;
        self.restart_election_timer();
    }

    /// Becomes a pre-candidate. The term and the vote stay as they are (thesis §9.6).
    pub(crate) fn become_pre_candidate(&mut self) {
        debug_assert!(!self.is_leader(), "leader of term {} cannot become a pre-candidate", self.term);
        self.leave_role();
        self.role = Role::PreCandidate(Ballot::default());
        self.elections.pre_votes += 1;
        self.restart_election_timer();
        debug!(self.logger, "no leader contact in term {} -> request pre-votes", self.term);
    }

    /// §5.2: a candidate increments its term, votes for itself, and resets its election timer.
    pub(crate) fn become_candidate(&mut self, is_transfer: bool) {
        debug_assert!(!self.is_leader(), "leader of term {} cannot become a candidate", self.term);
        debug_assert!(self.term < Term::MAX, "term {} cannot be incremented", self.term);
        self.leave_role();
        self.term = self.term.next();
        self.vote = Some(self.id);
        self.matched_prefix = MatchedPrefix::default();
        self.vote_write = Some(self.log.next_write());
        self.role = Role::Candidate(Ballot { is_transfer, ..Ballot::default() });
        self.elections.started += 1;
        self.restart_election_timer();
        debug!(self.logger, "starting an election in term {}", self.term);
    }

    /// Becomes the leader of the current term, and appends the initial no-op entry (§8).
    pub(crate) fn become_leader(&mut self) {
        debug_assert!(matches!(self.role, Role::Candidate(_)), "a {} cannot become leader", self.role.kind());
        // With a committed but unapplied membership change, the votes would have been counted against the
        // wrong voter set.
        debug_assert!(!self.log.has_unapplied_change(), "elected with an unapplied membership change");
        self.leave_role();
        let last = self.log.last_id();
        let next = last.index.next();
        let followers = self.membership.members().filter(|node| *node != self.id);
        let progress = ProgressTracker::new(followers.map(|node| (node, Progress::new(next))));
        debug_assert!(
            self.vote == Some(self.id),
            "leader of term {} voted for {:?} instead of itself",
            self.term,
            self.vote
        );
        let opening = self.log.open_term(self.term);
        self.role = Role::Leader(Box::new(Leader {
            progress,
            reads: LeaderReads::default(),
            accepted: AcceptedForwards::default(),
            reorder_buffer: ReorderBuffer::default(),
            transfer: None,
            has_sent_timeout_now: false,
            // This node has applied every change it knows to be committed, or it could not have campaigned.
            // Committing the no-op therefore settles those changes.
            settling: Some(opening.index),
            first_of_term: opening.index,
            uncommitted_bytes: 0,
            // The no-op entry does not count against the limit for proposals.
            uncommitted_after: opening.index,
            heartbeat_sent: self.now,
            last_index_at_tick: last.index,
        }));
        self.elections.won += 1;
        self.first_veto = None;
        self.conclude_transfer();
        self.restart_election_timer();
        info!(self.logger, # "election", "elected leader in term {}", self.term; "last" => %last);
    }

    /// Cleans up work that only the current role could complete, such as a leader's pending reads.
    fn leave_role(&mut self) {
        self.state_changed = true;
        self.settled = self.settled();
        if let Role::Leader(leader) = &mut self.role {
            debug_assert!(
                self.awaited_transfer.is_none(),
                "leader is still awaiting the outcome of an earlier transfer"
            );
            for reader in leader.reads.readers() {
                self.reads.lose(reader);
            }
            self.awaited_transfer = leader.transfer.take();
        }
        self.reads.lose_all();
    }
}

impl core::fmt::Display for StateRole {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::Membership;

    #[test]
    fn ballot_counts_duplicate_vote_once() {
        let voters = Membership::of_voters((1..=5).map(NodeId)).voters;
        let mut ballot = Ballot::default();
        ballot.record(NodeId(1), true);
        ballot.record(NodeId(2), true);
        ballot.record(NodeId(2), true);
        ballot.record(NodeId(2), false);
        assert_eq!(ballot.result(&voters), VoteResult::Pending);
        ballot.record(NodeId(3), true);
        assert_eq!(ballot.result(&voters), VoteResult::Won);
    }
}
