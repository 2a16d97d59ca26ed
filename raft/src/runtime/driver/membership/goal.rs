//! The membership that an operator asks for, and the steps that lead to it.

use crate::{
    consensus::{ChangeStep, Membership, NodeId},
    runtime::request::outcome::MembershipError,
};

/// The membership that an operator asks for: see the methods of [`Handle`](crate::runtime::Handle) with the same names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MembershipGoal {
    /// This node is a learner.
    AddLearner(NodeId),
    /// This node is a voter.
    AddVoter(NodeId),
    /// This node does not belong to the cluster.
    Remove(NodeId),
    /// One node replaces another in its role.
    Replace { old: NodeId, new: NodeId },
    /// The cluster has exactly these members.
    Set { voters: Vec<NodeId>, learners: Vec<NodeId> },
}

impl MembershipGoal {
    /// Returns the steps from `membership` to this goal. There are none if the goal is reached already.
    pub(crate) fn steps(&self, membership: &Membership) -> Result<Vec<ChangeStep>, MembershipError> {
        let steps = match self {
            Self::AddLearner(node) => as_learner(membership, *node).into_iter().collect(),
            Self::AddVoter(node) => as_voter(membership, *node).into_iter().collect(),
            Self::Remove(node) if membership.contains(*node) => vec![ChangeStep::Remove(*node)],
            Self::Remove(_) => Vec::new(),
            Self::Replace { old, new } => replacement(membership, *old, *new)?,
            Self::Set { voters, learners } => {
                let is_kept = |node: &NodeId| voters.contains(node) || learners.contains(node);
                let gone = membership.members().filter(|node| !is_kept(node));
                let learners = learners.iter().filter(|node| !voters.contains(node));
                let voters = voters.iter().filter_map(|node| as_voter(membership, *node));
                let learners = learners.filter_map(|node| as_learner(membership, *node));
                voters.chain(learners).chain(gone.map(ChangeStep::Remove)).collect()
            }
        };
        Ok(steps)
    }
}

fn as_voter(membership: &Membership, node: NodeId) -> Option<ChangeStep> {
    (!membership.voters.contains(node)).then_some(ChangeStep::AddVoter(node))
}

fn as_learner(membership: &Membership, node: NodeId) -> Option<ChangeStep> {
    (!membership.learners.contains(&node)).then_some(ChangeStep::AddLearner(node))
}

/// Returns the steps that give the role of the old node to the new one.
fn replacement(
    membership: &Membership,
    old: NodeId,
    new: NodeId,
) -> Result<Vec<ChangeStep>, MembershipError> {
    if old == new {
        return Ok(Vec::new());
    }
    let step = match (membership.voters.contains(old), membership.contains(old)) {
        (true, _) => as_voter(membership, new),
        (false, true) if !membership.voters.contains(new) => as_learner(membership, new),
        (false, true) => None,
        (false, false) => return Err(MembershipError::NotMember { node: old }),
    };
    Ok(step.into_iter().chain([ChangeStep::Remove(old)]).collect())
}
