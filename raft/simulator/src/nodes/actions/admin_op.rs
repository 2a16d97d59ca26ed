//! The membership that an operator wants.

use std::time::Duration;

use super::Done;
use crate::{
    nodes::{GroupState, NodeCluster, machine_of},
    plan::{JointTransition, Target},
    workload::Workload,
};
use quorate::{ChangeStep, ConfChange, Membership, NodeId, Transition, runtime::MembershipGoal};

/// What an operator wants, and which nodes are switched off for good afterwards.
#[derive(Clone, Debug)]
pub(super) struct AdminOp {
    pub(super) goal: Goal,
    pub(super) gone: Vec<NodeId>,
}

/// The membership that the operator wants.
#[derive(Clone, Debug)]
pub(super) enum Goal {
    /// A goal that the library reaches by itself.
    Operation(MembershipGoal),
    /// A single change through a joint configuration: adds these voters and learners, and removes these members.
    JointConfig { voters: Vec<NodeId>, learners: Vec<NodeId>, gone: Vec<NodeId>, transition: JointTransition },
}

impl Goal {
    /// Returns whether this membership is what the operator wants.
    pub(super) fn is_reached(&self, membership: &Membership) -> bool {
        let votes = |node: &NodeId| membership.voters.incoming.contains(*node);
        let learns = |node: &NodeId| membership.learners.contains(node);
        if membership.voters.is_joint() {
            return false;
        }
        match self {
            Self::Operation(MembershipGoal::AddVoter(node)) => votes(node),
            Self::Operation(MembershipGoal::AddLearner(node)) => learns(node),
            Self::Operation(MembershipGoal::Remove(node)) => !membership.contains(*node),
            Self::Operation(MembershipGoal::Replace { old, new }) => {
                membership.contains(*new) && !membership.contains(*old)
            }
            Self::Operation(MembershipGoal::Set { voters, learners }) => {
                voters.iter().all(votes) && learners.iter().all(learns)
            }
            Self::JointConfig { voters, learners, gone, .. } => {
                voters.iter().all(votes)
                    && learners.iter().all(learns)
                    && !gone.iter().any(|node| membership.contains(*node))
            }
        }
    }

    /// Returns the nodes that have to be members, and may not be yet.
    pub(super) fn newcomers(&self) -> impl Iterator<Item = NodeId> {
        let all = match self {
            Self::Operation(MembershipGoal::AddVoter(node) | MembershipGoal::AddLearner(node)) => vec![*node],
            Self::Operation(MembershipGoal::Replace { new, .. }) => vec![*new],
            Self::Operation(MembershipGoal::Remove(_)) => Vec::new(),
            Self::Operation(MembershipGoal::Set { voters, learners })
            | Self::JointConfig { voters, learners, .. } => [&voters[..], &learners[..]].concat(),
        };
        all.into_iter()
    }

    /// Returns the change through a joint configuration, or `None` if the library finds the way by itself.
    pub(super) fn change(&self) -> Option<ConfChange> {
        let Self::JointConfig { voters, learners, gone, transition } = self else { return None };
        let voters = voters.iter().map(|node| ChangeStep::AddVoter(*node));
        let learners = learners.iter().map(|node| ChangeStep::AddLearner(*node));
        let gone = gone.iter().map(|node| ChangeStep::Remove(*node));
        let transition = match transition {
            JointTransition::Auto => Transition::Auto,
            JointTransition::Implicit => Transition::Implicit,
            JointTransition::Explicit => Transition::Explicit,
        };
        Some(ConfChange::of(voters.chain(learners).chain(gone), transition))
    }
}

impl<W: Workload> NodeCluster<W> {
    pub(super) fn request_voter(&mut self, node: NodeId) -> Done {
        self.op(Goal::Operation(MembershipGoal::AddVoter(node)), Vec::new())
    }

    pub(super) fn request_learner(&mut self, node: NodeId) -> Done {
        self.op(Goal::Operation(MembershipGoal::AddLearner(node)), Vec::new())
    }

    pub(super) fn request_removal(&mut self, number: usize, target: Target) -> Done {
        let gone = self.group.nodes[self.find(number, target)?].id;
        self.op(Goal::Operation(MembershipGoal::Remove(gone)), vec![gone])
    }

    pub(super) fn request_replacement(&mut self, number: usize, target: Target, new: NodeId) -> Done {
        let old = self.group.nodes[self.find(number, target)?].id;
        if old == new {
            return Err("it would take its own place");
        }
        self.op(Goal::Operation(MembershipGoal::Replace { old, new }), vec![old])
    }

    pub(super) fn request_joint_change(
        &mut self,
        voters: &[NodeId],
        learners: &[NodeId],
        gone: &[NodeId],
        transition: JointTransition,
    ) -> Done {
        let goal = Goal::JointConfig {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            gone: gone.to_vec(),
            transition,
        };
        self.op(goal, gone.to_vec())
    }

    fn op(&mut self, goal: Goal, gone: Vec<NodeId>) -> Done {
        if self.group.state != GroupState::Exists {
            return Err("the group does not exist");
        }
        for new in goal.newcomers() {
            match self.position(new) {
                Some(at) if self.is_gone(at) => return Err("a node of that number has gone for good"),
                Some(_) => {}
                None if self.place_of(new).is_some_and(|at| self.group.nodes[at].is_wanted()) => {
                    return Err("the group has another node on that machine");
                }
                None => self.set_up_new(new),
            }
        }
        self.group.operators.ops.push_back(AdminOp { goal, gone });
        self.wake_operators();
        Ok(())
    }

    /// Creates a node that is not a member yet. It gets the initial members of the cluster that it will join, and
    /// learns the rest from the log.
    pub(super) fn set_up_new(&mut self, id: NodeId) {
        let at = self.set_up(id, self.group.initial_members.clone());
        self.start_newcomer(at, Duration::ZERO);
    }

    /// Drops operations for nodes that have gone for good, up to the first one that can still be fulfilled.
    pub(super) fn check_newcomers(&mut self) {
        while let Some(op) = self.group.operators.ops.front()
            && op.goal.newcomers().any(|id| self.position(id).is_some_and(|at| self.is_gone(at)))
        {
            self.drop_op("its node has gone for good");
        }
    }

    /// Returns whether a node is gone for good, or will be soon.
    fn is_gone(&self, at: usize) -> bool {
        let is_retiring = self.group.operators.retiring.iter().any(|(_, retiring)| *retiring == at);
        self.group.nodes[at].is_retired || self.group.nodes[at].is_lost || is_retiring
    }

    /// Returns an id that no node has, and that the plan does not use either.
    pub(super) fn next_id(&self) -> NodeId {
        let planned = self.plan.actions.iter().flat_map(|planned| planned.action.newcomers());
        let all = self.group.nodes.iter().map(|node| node.id).chain(planned);
        NodeId(1 + all.map(|id| machine_of(id).0).max().unwrap_or_default())
    }
}
