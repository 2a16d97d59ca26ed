//! Promotes learners to voters, and demotes voters to learners.

use super::{preflight::check_healthy, why_unsettled};
use crate::{
    admin::{AdminError, BlockedOn, refused},
    cluster::Cluster,
    consensus::NodeId,
    group::{MAIN_NAME, METADATA_NAME},
    metadata::{Member, MemberChange, MemberReply, MemberState, MetadataCommand, MetadataReply},
};

impl Cluster {
    /// Makes a learner a voter, and waits until the groups that get a voter there have it. For a server that joins as a
    /// voter, this only waits.
    pub(super) fn promote(&self, node: NodeId, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let Member { is_learner, generation, .. } = self.wait_for_join(node, blocked_on)?;
        if is_learner {
            // Named groups do not count, because each gives its replica a vote only when that has caught up.
            let consequence = format!("{node} cannot get a vote, because it is not healthy");
            self.preflight(blocked_on, |health| {
                [MAIN_NAME, METADATA_NAME]
                    .iter()
                    .try_for_each(|group| check_healthy(health, node, group, &consequence))
            })?;
            self.commit_one(MetadataCommand::Members(MemberChange::Promote { node: node.0, generation }))?;
        }
        self.wait_for(blocked_on, || match self.member(node)? {
            member if member.is_learner => refused(format!("another operation has demoted {node} meanwhile")),
            member if member.is_voter() => Ok(None),
            _ => Ok(Some(self.why_waiting(node))),
        })?;
        self.wait_for_replicas_on(node, blocked_on)
    }

    /// Makes a voter a learner, and waits until it has no vote in any group.
    pub(super) fn demote(&self, node: NodeId, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let generation = self.wait_for_join(node, blocked_on)?.generation;
        let demote = |voters, down| MemberChange::Demote { node: node.0, generation, voters, down };
        if self.withdraw_vote(node, demote, blocked_on)? == MetadataReply::Members(MemberReply::LastVoter) {
            return refused(format!(
                "{node} is the last voter of its cluster: promote or add another server first"
            ));
        }
        self.wait_for(blocked_on, || {
            let member = self.member(node)?;
            if !member.is_learner {
                return refused(format!("another operation has promoted {node} meanwhile"));
            }
            if member.state == MemberState::Changing {
                return Ok(Some(format!(
                    "{node} still votes on the metadata: check that a majority of the others is running"
                )));
            }
            let groups = &self.context.metadata.read().groups;
            let needing = groups.unsettled().find(|(_, placement)| placement.may_vote_on(node));
            Ok(needing.and_then(|(_, placement)| why_unsettled(placement)))
        })
    }

    /// Returns a server when its join is complete.
    pub(super) fn wait_for_join(&self, node: NodeId, blocked_on: &BlockedOn) -> Result<Member, AdminError> {
        self.wait_for(blocked_on, || {
            let is_joining = self.member(node)?.state == MemberState::Joining;
            Ok(is_joining.then(|| self.why_waiting(node)))
        })?;
        self.member(node)
    }

    /// Returns a server, unless it is leaving or has left.
    fn member(&self, node: NodeId) -> Result<Member, AdminError> {
        let member = self.context.metadata.read().members.get(node).cloned();
        let member = member.filter(|member| member.state != MemberState::Leaving);
        member
            .map_or_else(|| refused(format!("{node} was removed from the cluster, or is being removed")), Ok)
    }
}
