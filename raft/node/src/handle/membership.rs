//! The membership change API (thesis §4).
//!
//! The node has only one primitive: propose a single change and respond once it is settled. The other methods
//! call it in a loop on the caller's thread.

use std::time::Duration;

use super::{Handle, ext::HandleExt as _};
use crate::{
    consensus::{ChangeStep, ConfChange, ConfChangeError, Membership, NodeId, StateRole, Transition},
    driver::{
        inputs::{Control, Request},
        membership::MembershipChange,
    },
    env::{Instant, thread},
    request::{
        outcome::{MembershipError, Outcome, Rejection, RejectionReason, UnknownReason},
        ticket::Ticket,
    },
};

/// The longest wait between two checks of a change's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl<S> Handle<S> {
    /// Proposes a single membership change. Only the leader accepts it. Once the change is
    /// [settled](crate::consensus::RawNode::settled), the ticket completes with the active membership.
    /// Automatically leaving a joint configuration counts as part of the change. If the node loses leadership
    /// in the meantime, the outcome is [unknown](UnknownReason::LeadershipLost).
    ///
    /// A new voter counts toward the quorum immediately, even if its log is still empty, so the cluster may
    /// stall until it catches up. [`add_voter`](Self::add_voter) avoids this.
    pub fn change_membership(&self, change: ConfChange) -> Ticket<Membership> {
        self.request_change(None, Some(change))
    }

    /// Adds `node` as a learner, which receives the log but does not vote. If it is already a member, nothing
    /// changes, so a voter stays a voter. Otherwise behaves like [`set_membership`](Self::set_membership), which
    /// can demote a voter.
    pub fn add_learner(&self, node: NodeId, timeout: Duration) -> Outcome<Membership> {
        self.reach(timeout, |membership| {
            if membership.contains(node) { Vec::new() } else { vec![ChangeStep::AddLearner(node)] }
        })
    }

    /// Makes `node` a voter once it has caught up. Otherwise behaves like
    /// [`set_membership`](Self::set_membership).
    pub fn add_voter(&self, node: NodeId, timeout: Duration) -> Outcome<Membership> {
        self.reach(timeout, |membership| as_voter(membership, node).into_iter().collect())
    }

    /// Removes `node` from the cluster. A leader that removes itself then transfers leadership. The node may
    /// never learn of its removal, so shut it down once the outcome is `Applied`. Otherwise behaves like
    /// [`set_membership`](Self::set_membership).
    pub fn remove(&self, node: NodeId, timeout: Duration) -> Outcome<Membership> {
        self.reach(timeout, |membership| {
            membership.contains(node).then_some(ChangeStep::Remove(node)).into_iter().collect()
        })
    }

    /// Replaces the whole membership, waiting up to `timeout` for the change to complete. A node in both
    /// lists becomes a voter. Only the leader accepts this request. It is safe to retry after any outcome.
    ///
    /// New voters are first added as learners and promoted once they have caught up, so that the cluster
    /// never has to wait for them (thesis §4.2.1). A node that does [not catch
    /// up](MembershipError::NotCaughtUp) in time remains a learner.
    ///
    /// A new node must already be running, with storage that has either no members or the cluster's initial
    /// members. It learns of all later changes from the leader.
    pub fn set_membership(
        &self,
        voters: &[NodeId],
        learners: &[NodeId],
        timeout: Duration,
    ) -> Outcome<Membership> {
        self.reach(timeout, |membership| steps_to(membership, voters, learners))
    }

    /// Proposes changes until the target membership is reached. `plan` returns the remaining steps from a
    /// given membership.
    fn reach(&self, timeout: Duration, plan: impl Fn(&Membership) -> Vec<ChangeStep>) -> Outcome<Membership> {
        let begin = Instant::now();
        let timeout = if self.would_deadlock() { Duration::ZERO } else { timeout };
        let time_left = || timeout.saturating_sub(begin.elapsed());
        let pause = self.shared.tick.min(POLL_INTERVAL);
        loop {
            let core = self.status().core;
            let membership = &core.membership;
            let steps = plan(&core.membership);
            // Add new voters as learners first, but only if the whole change is valid. An invalid change is
            // submitted as it is, and the node rejects it.
            let is_valid =
                core.role == StateRole::Leader && membership.after(&change_of(steps.clone())).is_ok();
            let new_voters: Vec<_> =
                if is_valid { steps.iter().filter_map(added_voter).collect() } else { Vec::new() };
            let strangers = new_voters.iter().filter(|node| !membership.contains(**node));
            let as_learners: Vec<_> = strangers.map(|node| ChangeStep::AddLearner(*node)).collect();
            let is_last = as_learners.is_empty();
            if is_last
                && let Some(node) =
                    new_voters.into_iter().find(|node| !self.catches_up(*node, pause, time_left))
            {
                return Outcome::rejected(
                    RejectionReason::Membership(MembershipError::NotCaughtUp { node }),
                    core.leader,
                );
            }
            // Reject here if the status shows a non-leader. The node may have just been elected, and would
            // then accept the change even though the learner phase was skipped above.
            if core.role != StateRole::Leader && self.stop_reason().is_none() {
                let error = ConfChangeError::NotLeader { leader: core.leader };
                return Outcome::Rejected(Rejection::of_conf_change(error, core.leader));
            }
            match self.take_steps(membership, if is_last { steps } else { as_learners }).wait(time_left()) {
                Ok(Outcome::Applied(_)) if !is_last => {}
                Ok(Outcome::Rejected(rejection)) if is_temporary(rejection.reason) && time_left() > pause => {
                    thread::sleep(pause);
                }
                Ok(outcome) => return outcome,
                Err(_) => return Outcome::Unknown(UnknownReason::Undecided),
            }
        }
    }

    /// Waits until the learner has caught up or this node has lost leadership. Returns `false` on timeout.
    ///
    /// In each round, the learner must receive all entries that existed at the start of the round. It has
    /// caught up once a round takes less than an election timeout, because the remaining entries will then
    /// take no longer (thesis §4.2.1).
    fn catches_up(&self, learner: NodeId, pause: Duration, time_left: impl Fn() -> Duration) -> bool {
        let mut round = None;
        while !time_left().is_zero() {
            let status = self.status();
            let core = &status.core;
            let now = status.counters.ticks;
            let (last, since) = *round.get_or_insert((core.last_index, now));
            match core.progress.iter().find(|(node, _)| *node == learner) {
                Some((_, progress)) if progress.matched < last => {
                    self.shared.to_loop.control(Control::PublishStatus);
                    thread::sleep(pause);
                }
                Some(_) if now - since >= self.shared.election_ticks => round = None,
                Some(_) | None => return true,
            }
        }
        false
    }

    pub(super) fn take_steps(&self, from: &Membership, steps: Vec<ChangeStep>) -> Ticket<Membership> {
        self.request_change(Some(from.clone()), (!steps.is_empty()).then(|| change_of(steps)))
    }

    fn request_change(
        &self,
        planned_from: Option<Membership>,
        change: Option<ConfChange>,
    ) -> Ticket<Membership> {
        self.request(|completion| {
            Request::ChangeMembership(Box::new(MembershipChange { planned_from, change, completion }))
        })
    }
}

/// Returns whether a change was rejected only because of a concurrent change, a newly elected leader or a
/// leadership transfer.
fn is_temporary(reason: RejectionReason) -> bool {
    matches!(
        reason,
        RejectionReason::ConfChange(ConfChangeError::InFlight { .. } | ConfChangeError::TermNotCommitted)
            | RejectionReason::Membership(MembershipError::Outdated)
            | RejectionReason::TransferringLeadership
    )
}

/// Returns the steps that turn `membership` into exactly the given voters and learners.
pub(super) fn steps_to(membership: &Membership, voters: &[NodeId], learners: &[NodeId]) -> Vec<ChangeStep> {
    let gone = membership.members().filter(|node| !voters.contains(node) && !learners.contains(node));
    let learners = learners
        .iter()
        .filter(|node| !voters.contains(node))
        .filter_map(|node| as_learner(membership, *node));
    let voters = voters.iter().filter_map(|node| as_voter(membership, *node));
    voters.chain(learners).chain(gone.map(ChangeStep::Remove)).collect()
}

fn as_voter(membership: &Membership, node: NodeId) -> Option<ChangeStep> {
    // Check only the incoming voters: in a joint configuration, an outgoing voter is about to lose its vote.
    (!membership.voters.incoming.contains(node)).then_some(ChangeStep::AddVoter(node))
}

fn as_learner(membership: &Membership, node: NodeId) -> Option<ChangeStep> {
    (!membership.learners.contains(&node)).then_some(ChangeStep::AddLearner(node))
}

fn change_of(steps: Vec<ChangeStep>) -> ConfChange {
    ConfChange::of(steps, Transition::Auto)
}

fn added_voter(step: &ChangeStep) -> Option<NodeId> {
    if let ChangeStep::AddVoter(node) = step { Some(*node) } else { None }
}
