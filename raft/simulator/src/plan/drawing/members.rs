//! Keeps track of the members while a plan is drawn, as if every change succeeded.

use crate::{
    plan::{Action, JointTransition, Plan, Target},
    random::Random,
};
use quorate::NodeId;

/// The maximum number of voters.
const VOTERS_MAX: usize = 7;
const LEARNERS_MAX: usize = 3;
/// Ids from here on are only used by non-members.
const NON_MEMBERS: u64 = 1000;

/// The voters, the learners, and the nodes that can be added.
pub(super) struct Members {
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
    spares: Vec<NodeId>,
    /// The nodes that were removed.
    gone: Vec<NodeId>,
    next: u64,
}

impl Members {
    pub(super) fn of(plan: &Plan) -> Self {
        let (voters, learners) = (plan.voters, plan.voters + plan.learners);
        let all = learners + plan.spares;
        let ids = |from: u64, to: u64| (from + 1..=to).map(NodeId).collect();
        Self {
            voters: ids(0, voters),
            learners: ids(voters, learners),
            spares: ids(learners, all),
            gone: Vec::new(),
            next: all + 1,
        }
    }

    /// Returns all members.
    pub(super) fn all(&self) -> Vec<NodeId> {
        [&self.voters[..], &self.learners[..]].concat()
    }

    /// Returns a node that is not a member any more, or has never been one.
    pub(super) fn non_member(&self, random: &mut Random) -> NodeId {
        let gone = if random.per_mille(500) { random.pick(&self.gone) } else { None };
        gone.copied().unwrap_or_else(|| NodeId(NON_MEMBERS + random.below(3)))
    }

    /// Returns a spare node, or the id of one that has to be created.
    fn newcomer(&mut self) -> NodeId {
        self.spares.pop().unwrap_or_else(|| {
            self.next += 1;
            NodeId(self.next - 1)
        })
    }

    fn take(from: &mut Vec<NodeId>, random: &mut Random) -> Option<NodeId> {
        if from.is_empty() { None } else { Some(from.remove(random.index(from.len()))) }
    }

    /// Adds a new voter, or promotes a learner.
    pub(super) fn add_voter(&mut self, random: &mut Random) -> Option<Action> {
        if self.voters.len() >= VOTERS_MAX {
            return None;
        }
        let promoted = if random.per_mille(500) { Self::take(&mut self.learners, random) } else { None };
        let node = promoted.unwrap_or_else(|| self.newcomer());
        self.voters.push(node);
        Some(Action::AddVoter { node })
    }

    /// Adds a new learner, or demotes a voter.
    pub(super) fn add_learner(&mut self, random: &mut Random) -> Option<Action> {
        if self.learners.len() >= LEARNERS_MAX {
            return None;
        }
        let demotes = self.voters.len() > 2 && random.per_mille(400);
        let demoted = if demotes { Self::take(&mut self.voters, random) } else { None };
        let node = demoted.unwrap_or_else(|| self.newcomer());
        self.learners.push(node);
        Some(Action::AddLearner { node })
    }

    /// Removes a node, but not the last voter.
    pub(super) fn remove(&mut self, random: &mut Random) -> Option<Action> {
        let learner = if random.per_mille(300) { Self::take(&mut self.learners, random) } else { None };
        if learner.is_none() && self.voters.len() < 2 {
            return None;
        }
        let node = learner.or_else(|| Self::take(&mut self.voters, random))?;
        self.gone.push(node);
        let target =
            if learner.is_none() && random.per_mille(200) { Target::Leader } else { Target::Node(node) };
        Some(Action::Remove { target })
    }

    /// Replaces a node by a new one.
    pub(super) fn replace(&mut self, random: &mut Random) -> Option<Action> {
        let old = Self::take(&mut self.voters, random)?;
        let new = self.newcomer();
        self.voters.push(new);
        self.gone.push(old);
        let target = if random.per_mille(200) { Target::Leader } else { Target::Node(old) };
        Some(Action::Replace { target, new })
    }

    /// Adds and removes several nodes at once.
    pub(super) fn change_jointly(&mut self, random: &mut Random) -> Option<Action> {
        let gone: Vec<_> =
            (0..random.below(3)).filter_map(|_| Self::take(&mut self.voters, random)).collect();
        self.gone.extend(&gone);
        let room = VOTERS_MAX.saturating_sub(self.voters.len());
        // There must be at least one voter.
        let least = usize::from(self.voters.is_empty());
        let voters: Vec<_> = (0..least.max(random.index(3)).min(room)).map(|_| self.newcomer()).collect();
        let learns = self.learners.len() < LEARNERS_MAX && random.per_mille(300);
        let learners: Vec<_> = learns.then(|| self.newcomer()).into_iter().collect();
        self.voters.extend(&voters);
        self.learners.extend(&learners);
        let transition = match random.below(3) {
            0 => JointTransition::Auto,
            1 => JointTransition::Implicit,
            _ => JointTransition::Explicit,
        };
        let is_something = !(gone.is_empty() && voters.is_empty() && learners.is_empty());
        is_something.then_some(Action::ChangeJointly { voters, learners, gone, transition })
    }
}
