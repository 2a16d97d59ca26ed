//! Plans the next step from a group's current Raft membership toward the desired one (thesis §4). Performs no
//! I/O.
//!
//! A new replica starts as a learner and is promoted once it has caught up (§4.2.1). Steps are short and
//! never wait for a server, so a server that is down delays only the steps that actually depend on it.

use std::collections::BTreeSet;

use crate::{
    consensus::{Membership, NodeId},
    metadata::DesiredMembers,
};

/// The leader's observations of the replicas.
#[derive(Default)]
pub(super) struct Observed {
    /// Replicas that responded to the latest probe.
    pub(super) running: BTreeSet<NodeId>,
    /// Learners that have applied the log. Metadata learners must have caught up in all their groups.
    pub(super) caught_up: BTreeSet<NodeId>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Switch to this membership.
    Change {
        voters: Vec<NodeId>,
        learners: Vec<NodeId>,
    },
    /// A change is in progress, or a learner is catching up.
    Wait,
    /// Nothing can be done until other servers are running.
    Blocked,
    Done,
}

impl DesiredMembers {
    /// Returns a copy of the desired members in which outgoing voters that are down can be removed
    /// immediately. Outgoing voters that are running still stay until their replacements are promoted.
    pub(super) fn without_waiting(&self, membership: &Membership, observed: &Observed) -> Self {
        let (voters, joining) = self.wanted().partition(|node| membership.voters.contains(*node));
        let kept = membership.voters.nodes().filter(|node| observed.running.contains(node)).collect();
        Self { voters, joining, learners: self.learners.clone(), kept }
    }

    pub(super) fn next_step(&self, membership: &Membership, observed: &Observed) -> Step {
        if membership.voters.is_joint() {
            return Step::Wait;
        }
        let is_wanted = |node: &NodeId| self.wanted().any(|wanted| wanted == *node);
        let is_running = |node: &NodeId| observed.running.contains(node);
        let voters = membership.voters.incoming.nodes();
        // Update the learners first, which is always safe because it never affects the majority.
        let is_learner =
            |node: &NodeId| !voters.contains(node) && (membership.contains(*node) || is_running(node));
        let candidates: Vec<_> = self.wanted().filter(is_learner).collect();
        let learners_excluding = |voters: &[NodeId], candidates: &[NodeId]| -> Vec<_> {
            let learners = candidates.iter().chain(&self.learners);
            learners.copied().filter(|node| !voters.contains(node)).collect()
        };
        let learners = learners_excluding(voters, &candidates);
        if learners.iter().collect::<BTreeSet<_>>() != membership.learners.iter().collect() {
            return Step::Change { voters: voters.to_vec(), learners };
        }

        let (promoted, candidates): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|node| is_running(node) && observed.caught_up.contains(node));
        let grown = [voters, &promoted].concat();
        let is_complete = self.voters.iter().all(|node| grown.contains(node));
        let stays = |node: &NodeId| !is_complete || is_wanted(node) || self.kept.contains(node);
        let shrunk: Vec<_> = grown.iter().copied().filter(stays).collect();
        if shrunk == voters && self.wanted().all(|node| voters.contains(&node)) {
            return Step::Done;
        }
        // If a majority of the new voters were down, the group would be stuck: it could not even commit a
        // rollback.
        let is_safe =
            |next: &Vec<NodeId>| 2 * next.iter().filter(|node| is_running(node)).count() > next.len();
        match [shrunk, grown].into_iter().find(|next| next != voters && is_safe(next)) {
            Some(voters) => Step::Change { learners: learners_excluding(&voters, &candidates), voters },
            None if candidates.iter().any(is_running) => Step::Wait,
            None => Step::Blocked,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn desired(voters: &[u64], joining: &[u64]) -> DesiredMembers {
        DesiredMembers { voters: nodes(voters), joining: nodes(joining), ..DesiredMembers::default() }
    }

    fn step(
        desired: &DesiredMembers,
        voters: &[u64],
        learners: &[u64],
        running: &[u64],
        caught_up: &[u64],
    ) -> Step {
        let membership = Membership { learners: nodes(learners), ..Membership::of_voters(nodes(voters)) };
        let running = nodes(running).into_iter().collect();
        let caught_up = nodes(caught_up).into_iter().collect();
        desired.next_step(&membership, &Observed { running, caught_up })
    }

    fn change(voters: &[u64], learners: &[u64]) -> Step {
        Step::Change { voters: nodes(voters), learners: nodes(learners) }
    }

    #[test]
    fn move_waits_for_new_replica_to_catch_up() {
        let desired = desired(&[2, 3, 4], &[]);
        let all = [1, 2, 3, 4];
        assert_eq!(step(&desired, &[1, 2, 3], &[], &[1, 2, 3], &[]), Step::Blocked);
        assert_eq!(step(&desired, &[1, 2, 3], &[], &all, &[]), change(&[1, 2, 3], &[4]));
        assert_eq!(step(&desired, &[1, 2, 3], &[4], &all, &[]), Step::Wait);
        assert_eq!(
            step(&desired, &[1, 2, 3], &[4], &[1, 2, 3], &[4]),
            Step::Blocked,
            "the learner died after catching up"
        );
        assert_eq!(step(&desired, &[1, 2, 3], &[4], &all, &[4]), change(&[2, 3, 4], &[]));
        assert_eq!(step(&desired, &[2, 3, 4], &[], &[], &[]), Step::Done);
    }

    #[test]
    fn nothing_waits_for_a_joining_server() {
        let desired = desired(&[1, 2], &[4, 5]);
        let running = [1, 2, 5];
        assert_eq!(step(&desired, &[1, 2, 3], &[4], &running, &[]), change(&[1, 2, 3], &[4, 5]));
        assert_eq!(step(&desired, &[1, 2, 3], &[4, 5], &running, &[]), change(&[1, 2], &[4, 5]));
        assert_eq!(step(&desired, &[1, 2], &[4, 5], &running, &[5]), change(&[1, 2, 5], &[4]));
        assert_eq!(step(&desired, &[1, 2, 5], &[4], &running, &[]), Step::Blocked);
    }

    #[test]
    fn desired_learner_is_neither_awaited_nor_promoted() {
        let desired = DesiredMembers { learners: nodes(&[3]), ..desired(&[1, 2], &[]) };
        assert_eq!(step(&desired, &[1], &[2], &[], &[]), change(&[1], &[2, 3]));
        assert_eq!(step(&desired, &[1], &[2, 3], &[1, 2, 3], &[2, 3]), change(&[1, 2], &[3]));
        assert_eq!(step(&desired, &[1, 2], &[3], &[], &[]), Step::Done);
    }

    #[test]
    fn demotion_waits_for_the_successor_and_a_running_majority() {
        let desired = DesiredMembers { learners: nodes(&[1]), ..desired(&[2, 3], &[]) };
        assert_eq!(step(&desired, &[1, 2], &[3], &[1, 2, 3], &[]), Step::Wait);
        assert_eq!(step(&desired, &[1, 2], &[3], &[1, 2, 3], &[3]), change(&[2, 3], &[1]));
        assert_eq!(step(&desired, &[1, 2, 3], &[], &[1, 2], &[]), Step::Blocked);
        assert_eq!(step(&desired, &[2, 3], &[1], &[], &[]), Step::Done);
    }

    #[test]
    fn no_step_leaves_a_group_without_a_running_majority() {
        let desired = desired(&[1, 3], &[]);
        assert_eq!(step(&desired, &[1, 2, 3], &[], &[1, 2], &[]), Step::Blocked);
        assert_eq!(step(&desired, &[1, 2, 3], &[], &[1, 3], &[]), change(&[1, 3], &[]));
    }

    #[test]
    fn unwanted_learner_is_removed_but_kept_voter_stays() {
        let desired = DesiredMembers { kept: nodes(&[3]), ..desired(&[1, 2], &[]) };
        assert_eq!(step(&desired, &[1, 2, 3], &[4], &[], &[]), change(&[1, 2, 3], &[]));
        assert_eq!(step(&desired, &[1, 2, 3], &[], &[], &[]), Step::Done);
    }

    #[test]
    fn without_waiting_removes_a_voter_early_only_if_it_is_down() {
        let membership = Membership { learners: nodes(&[4]), ..Membership::of_voters(nodes(&[1, 2, 3])) };
        for (running, expected) in [(&[2, 3, 4][..], change(&[2, 3], &[4])), (&[1, 2, 3, 4], Step::Wait)] {
            let observed = Observed { running: nodes(running).into_iter().collect(), ..Observed::default() };
            let desired = desired(&[2, 3, 4], &[]);
            assert_eq!(desired.next_step(&membership, &observed), Step::Wait);
            assert_eq!(
                desired.without_waiting(&membership, &observed).next_step(&membership, &observed),
                expected
            );
        }
    }
}
