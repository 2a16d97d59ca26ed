//! Removes and replaces servers.

use super::{
    OPERATION_TIMEOUT,
    preflight::{check_removal, check_replacement},
    why_unsettled,
};
use crate::{
    client::{Impairment, Obstacle, OperationError, Reports, refused},
    cluster::Cluster,
    consensus::NodeId,
    metadata::{
        ClusterMetadata, MemberChange, MemberReply, MemberState, MemberTable, MetadataCommand, MetadataReply,
    },
    runtime::StopReason,
    task::block_on,
};

/// How a server loses its vote.
#[derive(Clone, Copy)]
pub(super) enum Withdrawal {
    Removal,
    Demotion { generation: u64 },
}

impl Cluster {
    /// Describes what a server that is joining or being promoted waits for.
    pub(super) fn why_waiting(&self, node: NodeId) -> String {
        block_on(self.join_obstacle(node)).unwrap_or_else(|| {
            format!("{node} must receive the end of the log, and a majority must commit its new role")
        })
    }

    /// Waits until all groups that get a replica on this server have their desired members.
    pub(super) fn wait_for_replicas_on(
        &self,
        server: NodeId,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        self.wait_for(obstacle, || {
            let ClusterMetadata { members, groups, .. } = &*self.context.metadata.read();
            if members.get(server).is_none_or(|member| member.state == MemberState::Leaving) {
                return refused(format!(
                    "{server} had joined, but another operation has removed it meanwhile"
                ));
            }
            let unsettled = groups.unsettled().find(|(_, placement)| placement.has_voter_on(server.0));
            Ok(unsettled.and_then(|(_, placement)| why_unsettled(placement)))
        })
    }

    /// Waits until the server `new` has joined, gives it the vote of `old`, and then removes `old`.
    pub(super) fn replace_server(
        &self,
        old: NodeId,
        new: NodeId,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        if old == new {
            return refused(format!(
                "{old} cannot replace itself: let another server join, and name that one"
            ));
        }
        self.commit_one(MetadataCommand::Members(MemberChange::Replace { old: old.0, new: new.0 }))?;
        let is_learner = !self.wait_for_join(new, obstacle)?.is_voter();
        let voters = self.context.metadata.read().members.voters();
        if is_learner && voters.contains(&old.0) {
            // Check this first, because a promotion deletes the server's copies of the groups that do not need it yet.
            self.preflight(obstacle, |reports| {
                check_replacement(reports, old, new, &self.context.metadata.read())
            })?;
            self.promote(new, obstacle)?;
        }
        // The removal has begun already, unless the new server had joined before. Do not wait for the groups yet. They may
        // need a replica on `old` until it is removed, and it may be down.
        self.remove_server(old, obstacle)?;
        if self.context.server == old {
            // This server learns nothing more. The groups that it has left have settled.
            return Ok(());
        }
        self.wait_for_replicas_on(new, obstacle)
    }

    /// Removes a server from the cluster, after the groups have moved their replicas to other servers.
    pub(super) fn remove_server(&self, node: NodeId, obstacle: &Obstacle) -> Result<(), OperationError> {
        match self.withdraw_vote(node, Withdrawal::Removal, obstacle)? {
            MetadataReply::Members(MemberReply::LastVoter) => {
                return refused(format!(
                    "{node} is the last member of its cluster that votes: to end the cluster, stop it"
                ));
            }
            MetadataReply::Members(MemberReply::NotListed) => {
                return refused(format!("{node} does not belong to the cluster"));
            }
            _ => {}
        }
        let end = self.wait_for(obstacle, || {
            let metadata = self.context.metadata.read();
            let in_metadata = || {
                format!("{node} is leaving the group of the metadata: check that a majority of the others is running")
            };
            Ok((!metadata.members.was_removed(node))
                .then(|| metadata.groups.why_needed(node).unwrap_or_else(in_metadata)))
        });
        // A server that removes itself learns nothing more from the cluster after its removal, and stops.
        let has_left = node == self.context.server && matches!(self.stop_reason(), Some(StopReason::Removed));
        if has_left { Ok(()) } else { end }
    }

    /// Commits that a server must leave or be demoted, if that is safe. Of two such changes at the same time, the second is
    /// checked again.
    pub(super) fn withdraw_vote(
        &self,
        node: NodeId,
        how: Withdrawal,
        obstacle: &Obstacle,
    ) -> Result<MetadataReply, OperationError> {
        let is_leaving = |members: &MemberTable| {
            members.was_removed(node)
                || members.get(node).is_some_and(|member| member.state == MemberState::Leaving)
        };
        let plan = |reports: &Reports<'_>| {
            let metadata = self.context.metadata.read().clone();
            let voters = metadata.members.voters();
            // Removing a server that is down never reduces the number of replicas that work.
            let is_needed =
                voters.contains(&node.0) && reports.impairment(node.0, "") != Some(Impairment::NoAnswer);
            let down =
                voters.iter().copied().filter(|voter| reports.impairment(*voter, "").is_some()).collect();
            let command = MetadataCommand::Members(match how {
                Withdrawal::Removal => MemberChange::Dismiss { node: node.0, voters, down },
                Withdrawal::Demotion { generation } => {
                    MemberChange::Demote { node: node.0, generation, voters, down }
                }
            });
            if is_needed {
                check_removal(reports, node, &metadata, command.clone())?;
            }
            Ok(command)
        };
        let attempt = || {
            if is_leaving(&self.context.metadata.read().members) {
                return Ok(MetadataReply::Members(MemberReply::Done));
            }
            self.commit_one(self.preflight(obstacle, plan)?)
        };
        let is_outdated = Ok(MetadataReply::Members(MemberReply::VotersChanged));
        self.retry(OPERATION_TIMEOUT, |_| Some(attempt()).filter(|end| *end != is_outdated))
    }
}
