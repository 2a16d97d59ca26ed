//! Failover: an election without an election timeout, after the driver has reported that the leader is down.
//!
//! Deviation: in the paper, only silence shows that a leader has failed. But when a process ends, its machine
//! closes its connections at once, so the transport knows it much earlier.
//!
//! # Why a false report is harmless
//!
//! A report is only a hint. For example, a firewall may have reset the connections of a leader that is
//! running.
//!
//! 1. **The log.** The hint changes no term, no vote and no entry. The follower only does now what it would
//!    do after its election timeout: it forgets its leader, and asks for pre-votes or grants them. So the
//!    hint has the effect of a clock that jumps forward, and the guarantees of Raft do not depend on clocks
//!    (§5.6).
//! 2. **Linearizable reads** do not depend on clocks either: a quorum confirms the leader for each of them.
//! 3. **Lease reads** do. They rely on the followers' promise not to vote or campaign for an election
//!    timeout. So with `Config::lease_reads`, the hint is ignored.
//! 4. **Leadership guards** of the runtime rely on no promise of the followers. A new leader waits until the
//!    guards of earlier ones have ended, however it was elected.
//! 5. **A working leader stays**, unless a quorum has lost it. The follower needs the pre-votes of a quorum,
//!    and the leader and all nodes that still hear it refuse them. The follower follows it again at its next
//!    message.
//!
//! # The order of campaigns
//!
//! All followers get the hint at almost the same time. If all of them campaigned, they would split their
//! votes. So each voter has one **turn**. The one with the greatest id asks for pre-votes at once, and each
//! of the others [`TURN_TICKS`] after the one before it.
//!
//! - A voter that grants a pre-vote gives up its turn.
//! - The first request may reach a voter before that voter's own hint. The voter refuses it, but remembers
//!   it, and answers again when the hint arrives. So the pre-candidate does not count refusals.
//! - If a voter must refuse because its own log is longer, and no quorum is possible without it, it takes its
//!   turn at once.
//!
//! If no leader is elected in this way, the random election timeouts apply as usual.

use alloc::boxed::Box;

use slog::debug;

use super::{Raft, election::Candidacy, role::Role};
use crate::{
    raw_node::RawNode,
    types::{NodeId, Term, Tick},
};

/// The time between the turns of two voters. The next tick may come at once, so two ticks are at least one
/// whole tick.
const TURN_TICKS: u32 = 2;

/// A node's part in a failover. It ends whenever the election timer is restarted, and so with each change of
/// the role.
#[derive(Clone, Copy)]
pub(crate) enum Failover {
    /// The node has no hint yet, and has refused the pre-vote of a voter that may have one.
    Rejected { candidate: NodeId, candidacy: Candidacy, at: Tick },
    /// The leader `down` was reported as down, and the node waits for its turn.
    Waiting { down: NodeId, turn: Tick },
    /// The node has taken its turn, and waits for pre-votes.
    Asking,
}

impl RawNode {
    /// Reports that the process of `node` seems to have ended, for example because its connections were
    /// closed and new ones are refused. Report this on every node that notices it, after the last message
    /// from `node`.
    ///
    /// If `node` is the leader, this node [forgets](Self::forget_leader) it. The voters then campaign one
    /// after another, the first one at once. So a new leader is usually elected after two round trips,
    /// instead of an election timeout.
    ///
    /// This is only a hint, and a false one is safe. A leader that is running is replaced only if it is
    /// reported as down on a quorum of the voters. That needs [`pre_vote`](crate::Config::pre_vote) and
    /// [`check_quorum`](crate::Config::check_quorum), so without them, the node does not campaign early. With
    /// [`lease_reads`](crate::Config::lease_reads), this does nothing.
    pub fn report_down(&mut self, node: NodeId) {
        self.call(|raft| raft.report_down(node));
    }
}

impl Raft {
    fn report_down(&mut self, down: NodeId) {
        if !self.follows(down) || self.config.lease_reads {
            return;
        }
        debug!(self.logger, "the leader {down} seems to be down -> forget it");
        self.forget_leader();
        if !(self.config.pre_vote && self.config.check_quorum) {
            return;
        }
        let earlier = self.membership.voters.nodes().filter(|voter| *voter != down && *voter > self.id);
        let ticks = u32::try_from(earlier.count()).unwrap_or(u32::MAX).saturating_mul(TURN_TICKS);
        let before = self.failover.replace(Box::new(Failover::Waiting { down, turn: self.now + ticks }));
        if let Some(Failover::Rejected { candidate, candidacy, at }) = before.as_deref().copied()
            && self.now < at + self.config.election_ticks
        {
            self.answer_pre_vote(candidate, self.term.next(), candidacy);
        }
        self.take_turn_if_due();
    }

    /// Asks for pre-votes if this node waits for its turn, and the turn has come.
    #[inline]
    pub(crate) fn take_turn_if_due(&mut self) {
        if matches!(self.failover.as_deref(), Some(Failover::Waiting { turn, .. }) if self.now >= *turn) {
            self.take_turn();
        }
    }

    fn take_turn(&mut self) {
        if let Err(error) = self.campaign() {
            debug!(self.logger, "{error} -> leave the election to the others");
        }
        self.failover = matches!(self.role, Role::PreCandidate(_)).then(|| Box::new(Failover::Asking));
    }

    /// Whether this node is a pre-candidate because it has taken its turn.
    pub(crate) fn is_taking_turn(&self) -> bool {
        matches!(self.failover.as_deref(), Some(Failover::Asking))
    }

    /// Leaves the election to the node to which this one has granted a pre-vote.
    pub(crate) fn on_pre_vote_granted(&mut self) {
        if self.is_taking_turn() {
            self.become_follower(self.term, None);
        }
        self.failover = None;
    }

    /// Continues the failover after this node has refused a pre-vote for `term`.
    pub(crate) fn on_pre_vote_rejected(&mut self, candidate: NodeId, term: Term, candidacy: Candidacy) {
        let voters = &self.membership.voters;
        if term != self.term.next() || !voters.contains(candidate) {
            return;
        }
        if let Some(&Failover::Waiting { down, .. }) = self.failover.as_deref() {
            let is_needed = !voters.is_quorum(|voter| voter != down && voter != self.id);
            if is_needed && !self.accepts(candidacy) {
                self.take_turn();
            }
        } else if matches!(self.role, Role::Follower { leader: Some(_) }) {
            self.failover = Some(Box::new(Failover::Rejected { candidate, candidacy, at: self.now }));
        }
    }
}
