//! The methods with which a program changes the membership (thesis §4).
//!
//! The node knows only one operation: it proposes a single change, and answers when that is settled.
//! Everything else is a loop around it on the caller's thread.

use std::time::Duration;

use super::Handle;
use crate::{
    consensus::{ChangeStep, ConfChange, ConfChangeError, Membership, NodeId, StateRole, Transition},
    driver::membership::MembershipChange,
    env::{Instant, thread},
    main_loop::event::Request,
    request::{
        outcome::{MembershipError, Outcome, Rejection, RejectionReason, UnknownReason},
        ticket::Ticket,
    },
};

impl<S> Handle<S> {
    /// Proposes a single change of membership. Only the leader accepts it. The ticket completes when the
    /// change is [settled](crate::consensus::RawNode::settled), with the membership that is active then. If
    /// the leader leaves a joint configuration by itself, that is part of the change. If it loses its
    /// leadership meanwhile, the outcome is [unknown](UnknownReason::LeadershipLost).
    ///
    /// A new voter counts towards the quorum at once, even if its log is still empty. Then the cluster may
    /// have to wait until it has caught up. [`add_voter`](Self::add_voter) avoids that.
    pub fn change_membership(&self, change: ConfChange) -> Ticket<Membership> {
        self.request_change(None, Some(change))
    }

    /// Makes `node` a learner, which receives the log but has no vote. A voter loses its vote. Otherwise,
    /// this is like [`set_membership`](Self::set_membership).
    pub fn add_learner(&self, node: NodeId, timeout: Duration) -> Outcome<Membership> {
        self.reach(timeout, |membership| as_learner(membership, node).into_iter().collect())
    }

    /// Makes `node` a voter, when it has caught up. Otherwise, this is like
    /// [`set_membership`](Self::set_membership).
    pub fn add_voter(&self, node: NodeId, timeout: Duration) -> Outcome<Membership> {
        self.reach(timeout, |membership| as_voter(membership, node).into_iter().collect())
    }

    /// Removes `node` from the cluster. A leader that removes itself then hands over. The removed node may
    /// never learn that it was removed, so switch it off when the outcome is `Applied`. Otherwise, this is
    /// like [`set_membership`](Self::set_membership).
    pub fn remove(&self, node: NodeId, timeout: Duration) -> Outcome<Membership> {
        self.reach(timeout, |membership| {
            membership.contains(node).then_some(ChangeStep::Remove(node)).into_iter().collect()
        })
    }

    /// Replaces the whole membership, and waits at most for `timeout` until that is done. A node that is in
    /// both lists becomes a voter. Only the leader accepts this. After any outcome, it is safe to ask again.
    ///
    /// New voters are first added as learners, and promoted when they have caught up, so that the cluster
    /// never has to wait for them (thesis §4.2.1). One that does [not catch up](MembershipError::NotCaughtUp)
    /// in time stays a learner.
    ///
    /// A new node must be running already. Its storage begins without members, or with those with which the
    /// cluster began. The node learns of all later changes from the log.
    pub fn set_membership(
        &self,
        voters: &[NodeId],
        learners: &[NodeId],
        timeout: Duration,
    ) -> Outcome<Membership> {
        self.reach(timeout, |membership| steps_to(membership, voters, learners))
    }

    /// Changes the membership `from` the given one to these members at once. If they are the same, the ticket
    /// only waits until the membership is settled.
    pub fn replace_membership(
        &self,
        from: &Membership,
        voters: &[NodeId],
        learners: &[NodeId],
    ) -> Ticket<Membership> {
        self.take_steps(from, steps_to(from, voters, learners))
    }

    /// Makes changes until the goal is reached, to which `plan` returns the steps from a membership.
    fn reach(&self, timeout: Duration, plan: impl Fn(&Membership) -> Vec<ChangeStep>) -> Outcome<Membership> {
        let begin = Instant::now();
        let time_left = || timeout.saturating_sub(begin.elapsed());
        loop {
            let core = self.status().core;
            let membership = &core.membership;
            let steps = plan(&core.membership);
            // Only new voters of a valid change are added as learners. The node refuses all other changes
            // itself.
            let is_valid =
                core.role == StateRole::Leader && membership.after(&change_of(steps.clone())).is_ok();
            let new_voters: Vec<_> =
                if is_valid { steps.iter().filter_map(added_voter).collect() } else { Vec::new() };
            let strangers = new_voters.iter().filter(|node| !membership.contains(**node));
            let as_learners: Vec<_> = strangers.map(|node| ChangeStep::AddLearner(*node)).collect();
            let is_last = as_learners.is_empty();
            if is_last
                && let Some(node) = new_voters.into_iter().find(|node| !self.catches_up(*node, time_left))
            {
                return Outcome::rejected(
                    RejectionReason::Membership(MembershipError::NotCaughtUp { node }),
                    core.leader,
                );
            }
            // A node that has just become the leader may not have published that yet. It must not skip the
            // learners.
            if core.role != StateRole::Leader && self.stop_reason().is_none() {
                let error = ConfChangeError::NotLeader { leader: core.leader };
                return Outcome::Rejected(Rejection::of_conf_change(error, core.leader));
            }
            match self.take_steps(membership, if is_last { steps } else { as_learners }).wait(time_left()) {
                Ok(Outcome::Applied(_)) if !is_last => {}
                Ok(Outcome::Rejected(rejection))
                    if is_temporary(rejection.reason) && time_left() > self.shared.tick =>
                {
                    thread::sleep(self.shared.tick);
                }
                Ok(outcome) => return outcome,
                Err(_) => return Outcome::Unknown(UnknownReason::Undecided),
            }
        }
    }

    /// Waits until the learner has caught up, or this node has lost its leadership. Returns `false` if the
    /// time is over first.
    ///
    /// In each round, the learner must receive the entries that the log had when the round began. It has
    /// caught up when that takes less than an election timeout, because the remaining entries then take no
    /// longer either (thesis §4.2.1).
    fn catches_up(&self, learner: NodeId, time_left: impl Fn() -> Duration) -> bool {
        let mut round = None;
        while !time_left().is_zero() {
            let status = self.status();
            let core = &status.core;
            let now = status.counters.ticks;
            let (last, since) = *round.get_or_insert((core.last_index, now));
            match core.progress.iter().find(|(node, _)| *node == learner) {
                Some((_, progress)) if progress.matched < last => thread::sleep(self.shared.tick),
                Some(_) if now - since >= self.shared.election_ticks => round = None,
                Some(_) | None => return true,
            }
        }
        false
    }

    fn take_steps(&self, from: &Membership, steps: Vec<ChangeStep>) -> Ticket<Membership> {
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

/// Returns whether a change was refused only because of another one, or because the leader is new or leaving.
fn is_temporary(reason: RejectionReason) -> bool {
    matches!(
        reason,
        RejectionReason::ConfChange(ConfChangeError::InFlight { .. } | ConfChangeError::TermNotCommitted)
            | RejectionReason::Membership(MembershipError::Outdated)
            | RejectionReason::TransferringLeadership
    )
}

/// Returns the steps from `membership` to exactly these members.
fn steps_to(membership: &Membership, voters: &[NodeId], learners: &[NodeId]) -> Vec<ChangeStep> {
    let gone = membership.members().filter(|node| !voters.contains(node) && !learners.contains(node));
    let learners = learners
        .iter()
        .filter(|node| !voters.contains(node))
        .filter_map(|node| as_learner(membership, *node));
    let voters = voters.iter().filter_map(|node| as_voter(membership, *node));
    voters.chain(learners).chain(gone.map(ChangeStep::Remove)).collect()
}

fn as_voter(membership: &Membership, node: NodeId) -> Option<ChangeStep> {
    // In a joint configuration, an outgoing voter is about to lose its vote.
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
