//! The members that each group should have, which follow from both tables.

use super::{ClusterMetadata, Member, MemberState, ServerId};
use crate::{consensus::NodeId, group::GroupId};

/// The members that a group should have according to the metadata.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct DesiredMembers {
    /// Required voters. No other voter is removed until all of these are promoted.
    pub(crate) voters: Vec<NodeId>,
    /// Replicas to promote once they are ready. No other change waits for them.
    pub(crate) joining: Vec<NodeId>,
    /// Permanent learners, which are added even if they are not running. A voter listed here is demoted
    /// instead of removed.
    pub(crate) learners: Vec<NodeId>,
    /// Voters that must not be removed yet.
    pub(crate) kept: Vec<NodeId>,
}

impl DesiredMembers {
    /// Returns all replicas that should become voters.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.joining).copied()
    }

    /// Returns all replicas that should be members.
    pub(crate) fn all(&self) -> impl Iterator<Item = NodeId> {
        self.wanted().chain(self.learners.iter().copied())
    }
}

impl ClusterMetadata {
    /// Returns a group's desired members, or `None` if the group does not exist.
    pub(crate) fn desired_members(&self, group: GroupId) -> Option<DesiredMembers> {
        if group != GroupId::METADATA {
            let placement = self.groups.group(group)?;
            let voters = placement.members.clone();
            let learners = placement.learners.clone();
            return Some(DesiredMembers { voters, learners, ..Default::default() });
        }
        let members = &self.members;
        // A server stops as soon as it learns of its removal, so a leaving server stays in the metadata group
        // until its other replicas have moved away. It stays only as a learner, because it may be dead. Even a
        // server that was taken over stays, because it may come back with the last copy of a group.
        let leaving = members.in_state(MemberState::Leaving);
        let leaving = leaving.filter(|server| self.groups.has_replicas_on(*server));
        Some(DesiredMembers {
            voters: members.matching(Member::is_voter).map(ServerId::node_id).collect(),
            joining: members.matching(Member::awaits_vote).map(ServerId::node_id).collect(),
            learners: members.learners().chain(leaving).map(ServerId::node_id).collect(),
            kept: Vec::new(),
        })
    }
}
