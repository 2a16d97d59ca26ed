//! Fast failover: when the driver reports the leader down, elect a new one without waiting for an election
//! timeout.
//!
//! Deviation: the paper detects leader failure only by timeout. But when a process exits, the operating
//! system closes its connections immediately, so the transport finds out much sooner.
//!
//! # Why a false report is harmless
//!
//! A report is only a hint. For example, a firewall may have reset the connections of a leader that is
//! running.
//!
//! 1. **The log.** The hint changes no term, vote or entry. The follower just does early what it would do
//!    after its election timeout: it forgets its leader, and requests or grants pre-votes. This is equivalent
//!    to a forward clock jump, and Raft's safety does not depend on clocks (§5.6).
//! 2. **Linearizable reads** do not depend on clocks either: a quorum confirms the leader for each of them.
//! 3. **Lease reads** do depend on clocks: followers promise not to vote or campaign for an election timeout.
//!    The hint is therefore ignored if `Config::lease_reads` is set.
//! 4. **Leadership guards** in the runtime do not rely on any promise by followers. A new leader waits for
//!    its predecessors' guards to expire, regardless of how it was elected.
//! 5. **A healthy leader is not deposed** unless a quorum has lost contact with it. The follower needs a
//!    quorum of pre-votes, and the leader and all nodes that still hear from it reject the request. The
//!    follower resumes following on the leader's next message.
//!
//! # Campaign order
//!
//! All followers get the hint at almost the same time, and would split the vote if they all campaigned.
//! Instead, each voter gets one **turn**: the one with the highest ID requests pre-votes immediately, and the
//! others follow at intervals of [`TURN_TICKS`].
//!
//! - A voter that grants a pre-vote gives up its turn.
//! - Pre-vote requests may reach a voter before the hint does. The voter rejects them but remembers the best
//!   one, and responds again when the hint arrives. The pre-candidate therefore does not count rejections.
//! - A voter that rejects a rival during its turn repeats its request to that rival, which may still have had
//!   a leader the first time.
//! - A voter takes its turn immediately if it rejects a request because its own log is longer, and no quorum
//!   is possible without its vote.
//! - A voter with a positive priority does not wait at all if no quorum is possible without its vote. It
//!   cannot split the vote, because every rival needs its pre-vote, and it withdraws if it grants one.
//! - A voter skips the turn of the first candidate that it vetoes because of its priority. If there was no
//!   hint, the veto starts the turns, so the candidate's election timeout is not wasted.
//!
//! If no leader is elected in this way, the random election timeouts apply as usual.

use alloc::boxed::Box;

use slog::debug;

use super::{Raft, election::Candidacy, role::Role};
use crate::types::{NodeId, Term, Tick};

/// The delay between voters' turns. The next tick may be imminent, so two ticks are needed to guarantee one
/// full tick interval.
const TURN_TICKS: u32 = 2;

/// A node's failover state. Cleared whenever the election timer restarts, including on every role change.
#[derive(Clone, Copy)]
pub(crate) enum Failover {
    /// This node has not yet received a report that the leader is down. It rejected a pre-vote from a voter
    /// that may already have that report, and will respond again if the report arrives.
    Rejected { candidate: NodeId, candidacy: Candidacy, at: Tick },
    /// The node waits for its turn to replace the previous leader.
    Waiting { turn: Tick },
    /// The node has taken its turn, and waits for pre-votes.
    Asking,
}

impl Raft {
    /// See [`RawNode::report_down`](crate::RawNode::report_down).
    pub(crate) fn report_down(&mut self, down: NodeId) {
        if !self.follows(down) || self.config.lease_reads {
            return;
        }
        debug!(self.logger, "the leader {down} seems to be down -> forget it");
        self.forget_leader();
        if !self.may_campaign_early() {
            return;
        }
        let turn = self.turn(None);
        let before = self.failover.replace(Box::new(Failover::Waiting { turn }));
        if let Some(Failover::Rejected { candidate, candidacy, at }) = before.as_deref().copied()
            && self.now < at + self.config.election_ticks
        {
            self.answer_pre_vote(candidate, self.term.next(), candidacy);
        }
        self.take_turn_if_due();
    }

    /// Schedules this node's turn after it has vetoed `candidate`'s pre-vote.
    pub(crate) fn campaign_in_place_of(&mut self, candidate: NodeId) {
        if !self.may_campaign_early() {
            return;
        }
        let turn = match self.failover.as_deref() {
            Some(&Failover::Waiting { turn }) => turn.min(self.turn(Some(candidate))),
            // Ask again, because the candidate may have rejected the request while it still had a leader.
            Some(Failover::Asking) => self.now,
            Some(Failover::Rejected { .. }) | None => self.turn(Some(candidate)),
        };
        self.forget_leader();
        self.failover = Some(Box::new(Failover::Waiting { turn }));
        self.take_turn_if_due();
    }

    /// Whether a healthy leader is protected from a node that campaigns before its election timeout.
    fn may_campaign_early(&self) -> bool {
        self.config.pre_vote && self.config.check_quorum
    }

    /// Returns when this node's turn comes if the turns start now, without the previous leader and `vetoed`.
    fn turn(&self, vetoed: Option<NodeId>) -> Tick {
        if self.priority() > 0 && self.is_needed() {
            return self.now;
        }
        let skipped = [self.previous_leader, vetoed];
        let is_earlier = |voter: &NodeId| *voter > self.id && !skipped.contains(&Some(*voter));
        let earlier = self.membership.voters.nodes().filter(is_earlier).count();
        self.now + u32::try_from(earlier).unwrap_or(u32::MAX).saturating_mul(TURN_TICKS)
    }

    /// Whether every quorum that lacks the previous leader includes this node.
    fn is_needed(&self) -> bool {
        !self.membership.voters.is_quorum(|voter| Some(voter) != self.previous_leader && voter != self.id)
    }

    /// Requests pre-votes if it is now this node's turn in a failover.
    #[inline]
    pub(crate) fn take_turn_if_due(&mut self) {
        if matches!(self.failover.as_deref(), Some(Failover::Waiting { turn }) if self.now >= *turn) {
            self.take_turn();
        }
    }

    fn take_turn(&mut self) {
        if let Err(error) = self.campaign() {
            debug!(self.logger, "{error} -> leave the election to the others");
        }
        self.failover = matches!(self.role, Role::PreCandidate(_)).then(|| Box::new(Failover::Asking));
    }

    /// Whether this node is a pre-candidate in a failover.
    pub(crate) fn is_taking_turn(&self) -> bool {
        matches!(self.failover.as_deref(), Some(Failover::Asking))
    }

    /// Withdraws from the failover after granting a pre-vote to another node.
    pub(crate) fn on_pre_vote_granted(&mut self) {
        if self.is_taking_turn() {
            self.become_follower(self.term, None);
        }
        self.failover = None;
    }

    /// Updates the failover state after rejecting a pre-vote for `term`.
    pub(crate) fn on_pre_vote_rejected(&mut self, candidate: NodeId, term: Term, candidacy: Candidacy) {
        if term != self.term.next() || !self.membership.voters.contains(candidate) {
            return;
        }
        match self.failover.as_deref().copied() {
            Some(Failover::Waiting { .. }) => {
                if self.is_needed() && !self.accepts(candidacy) {
                    self.take_turn();
                }
            }
            Some(Failover::Asking) => {
                if self.has_precedence(candidate, candidacy) {
                    self.request_pre_vote(candidate);
                }
            }
            Some(Failover::Rejected { candidate: earlier, candidacy: best, .. })
                if (best.last, best.priority, earlier) > (candidacy.last, candidacy.priority, candidate) => {}
            Some(Failover::Rejected { .. }) | None => {
                if matches!(self.role, Role::Follower { leader: Some(_) }) {
                    self.failover = Some(Box::new(Failover::Rejected { candidate, candidacy, at: self.now }));
                }
            }
        }
    }
}
