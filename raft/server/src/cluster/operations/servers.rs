//! Removes and replaces servers, promotes learners to voters, and demotes voters to learners.

use std::collections::BTreeSet;

use super::{
    Operations, move_blocker,
    preflight::{check_healthy, check_promotion, check_removal, check_replacement},
};
use crate::{
    admin::{AdminError, BlockedOn, RejectionCause, Unhealthy, VoterHealth, rejected},
    cluster::membership::CatchUp,
    group::{MAIN_NAME, METADATA_NAME},
    health::Kind,
    metadata::{
        ClusterMetadata, Member, MemberChange, MemberReply, MemberState, MemberTable, MetadataCommand,
        MetadataReply, ServerId,
    },
    node::StopReason,
    services::OPERATION_TIMEOUT,
    task::block_on,
};

impl Operations {
    /// Describes what a server's join or promotion is waiting for.
    pub(super) fn describe_join(&self, node: ServerId) -> String {
        block_on(CatchUp::default().blocker(&self.metadata, &self.peers, &self.config, node))
            .unwrap_or_else(|| format!("waiting for {node} to catch up and for its new role to be committed"))
    }

    /// Waits until every group with a desired voter on `server` has its desired members.
    fn wait_for_replicas_on(&self, server: ServerId, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        self.wait_for(blocked_on, || {
            let ClusterMetadata { members, groups, .. } = &*self.metadata.snapshot();
            if members.get(server).is_none_or(|member| member.state == MemberState::Leaving) {
                return rejected(
                    RejectionCause::Conflict,
                    format!("{server} joined, but a concurrent operation removed it"),
                );
            }
            let converging = groups.converging().find(|(_, placement)| placement.has_voter_on(server));
            Ok(converging.and_then(|(_, placement)| move_blocker(placement)))
        })
    }

    /// Waits until `new` has joined, promotes it if `old` is a voter, and then removes `old`.
    pub(super) fn replace_server(
        &self,
        old: ServerId,
        new: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        if old == new {
            return rejected(
                RejectionCause::NotPossible,
                format!("{old} cannot replace itself; specify another server that has joined"),
            );
        }
        self.metadata.commit_one(MetadataCommand::Members(MemberChange::Replace { old, new }))?;
        let is_learner = !self.wait_for_join(new, blocked_on)?.is_voter();
        let voters = self.metadata.snapshot().members.voters();
        if is_learner && voters.contains(&old) {
            // Check before promoting, because a promotion deletes the new server's replicas of the groups
            // that do not need a voter on it yet.
            self.preflight(blocked_on, |health| {
                check_replacement(health, old, new, &self.metadata.snapshot())
            })?;
            self.promote(new, blocked_on)?;
        }
        // Completing the join of `new` has already started the removal of `old`, unless `new` had joined
        // before this operation. Do not wait for the groups to converge first: until `old` is removed, they
        // may need its replicas, and `old` may be down.
        self.remove_server(old, blocked_on)?;
        if self.metadata.server == old {
            // This server was removed and receives no further updates, so it cannot wait for `new`. The
            // groups that it left have already converged.
            return Ok(());
        }
        self.wait_for_replicas_on(new, blocked_on)
    }

    /// Removes a server from the cluster, after the groups have moved their replicas to other servers.
    pub(super) fn remove_server(&self, node: ServerId, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let decommission = |voters, down| MemberChange::Decommission { node, voters, down };
        match self.remove_voter(node, decommission, blocked_on)? {
            MetadataReply::Members(MemberReply::LastVoter) => {
                return rejected(
                    RejectionCause::NotPossible,
                    format!(
                        "cannot remove {node}, the last voter; to shut down the cluster, stop the server"
                    ),
                );
            }
            MetadataReply::Members(MemberReply::NotListed) => {
                return rejected(
                    RejectionCause::UnknownServer,
                    format!("{node} does not belong to the cluster"),
                );
            }
            _ => {}
        }
        let end = self.wait_for(blocked_on, || {
            let metadata = self.metadata.snapshot();
            let in_metadata = || {
                format!(
                    "{node} is still leaving the metadata group; check that a majority of the other \
                     servers is running"
                )
            };
            Ok((!metadata.members.was_removed(node))
                .then(|| metadata.groups.removal_blocker(node).unwrap_or_else(in_metadata)))
        });
        // A server that removes itself stops and receives no further updates, so treat that stop as success.
        let has_left =
            node == self.metadata.server && matches!(self.replicas.stop_reason(), Some(StopReason::Removed));
        if has_left { Ok(()) } else { end }
    }

    /// Commits a server's removal or demotion if it is safe. If two such changes race, the second is
    /// rechecked. `change` builds the command from the current voters and the subset of them that is
    /// unhealthy.
    fn remove_voter(
        &self,
        node: ServerId,
        change: impl Fn(BTreeSet<ServerId>, BTreeSet<ServerId>) -> MemberChange,
        blocked_on: &BlockedOn,
    ) -> Result<MetadataReply, AdminError> {
        let is_leaving = |members: &MemberTable| {
            members.was_removed(node)
                || members.get(node).is_some_and(|member| member.state == MemberState::Leaving)
        };
        let plan = |health: &VoterHealth<'_>| {
            let metadata = self.metadata.snapshot();
            let voters = metadata.members.voters();
            // Skip the safety check for a server that is down, because removing it never reduces the number
            // of working replicas.
            let is_needed = voters.contains(&node)
                && health.problem(node.node_id(), MAIN_NAME) != Some(Unhealthy::NoAnswer);
            let down = voters
                .iter()
                .copied()
                .filter(|voter| health.problem(voter.node_id(), MAIN_NAME).is_some())
                .collect();
            let command = MetadataCommand::Members(change(voters, down));
            if is_needed {
                check_removal(health, node, &metadata, command.clone())?;
            }
            Ok(command)
        };
        let attempt = || {
            if is_leaving(&self.metadata.snapshot().members) {
                return Ok(MetadataReply::Members(MemberReply::Done));
            }
            self.metadata.commit_one(self.preflight(blocked_on, plan)?)
        };
        let is_outdated = Ok(MetadataReply::Members(MemberReply::VotersChanged));
        self.metadata.retry(OPERATION_TIMEOUT, |_| Some(attempt()).filter(|end| *end != is_outdated))
    }

    /// Promotes a learner, and waits until it votes in every group that places a voter on it. For a server
    /// that is joining as a voter, this only waits.
    pub(super) fn promote(&self, node: ServerId, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let Member { is_learner, generation, .. } = self.wait_for_join(node, blocked_on)?;
        if is_learner {
            let consequence = format!("cannot promote unhealthy server {node}");
            self.preflight(blocked_on, |health| {
                check_promotion(health, node, &self.metadata.snapshot())?;
                // A server that is only catching up passes, because the promotion waits for it to catch up,
                // including in the named groups.
                [MAIN_NAME, METADATA_NAME].iter().try_for_each(|group| {
                    match health.problem(node.node_id(), group) {
                        Some(Unhealthy::Condition(condition)) if condition.kind == Kind::CatchingUp => Ok(()),
                        _ => check_healthy(health, node, group, &consequence),
                    }
                })
            })?;
            self.metadata.commit_one(MetadataCommand::Members(MemberChange::Promote { node, generation }))?;
        }
        self.wait_for(blocked_on, || match self.member(node)? {
            member if member.is_learner => {
                rejected(RejectionCause::Conflict, format!("a concurrent operation demoted {node}"))
            }
            member if member.is_voter() => Ok(None),
            _ => Ok(Some(self.describe_join(node))),
        })?;
        self.wait_for_replicas_on(node, blocked_on)
    }

    /// Demotes a voter to a learner, and waits until it no longer votes in any group.
    pub(super) fn demote(&self, node: ServerId, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let generation = self.wait_for_join(node, blocked_on)?.generation;
        let demote = |voters, down| MemberChange::Demote { node, generation, voters, down };
        if self.remove_voter(node, demote, blocked_on)? == MetadataReply::Members(MemberReply::LastVoter) {
            return rejected(
                RejectionCause::NotPossible,
                format!("{node} is the last voter of its cluster; add another voter first"),
            );
        }
        self.wait_for(blocked_on, || {
            let member = self.member(node)?;
            if !member.is_learner {
                return rejected(RejectionCause::Conflict, format!("a concurrent operation promoted {node}"));
            }
            if member.state == MemberState::Changing {
                return Ok(Some(format!(
                    "{node} is still a voter in the metadata group; check that a majority of the other \
                     servers is running"
                )));
            }
            let groups = &self.metadata.snapshot().groups;
            let needing = groups.converging().find(|(_, placement)| placement.may_vote_on(node));
            Ok(needing.and_then(|(_, placement)| move_blocker(placement)))
        })
    }

    /// Waits for a server's join to complete, and returns its member record.
    fn wait_for_join(&self, node: ServerId, blocked_on: &BlockedOn) -> Result<Member, AdminError> {
        self.wait_for(blocked_on, || {
            let is_joining = self.member(node)?.state == MemberState::Joining;
            Ok(is_joining.then(|| self.describe_join(node)))
        })?;
        self.member(node)
    }

    /// Returns a server's member record. Fails if the server is leaving or has left.
    fn member(&self, node: ServerId) -> Result<Member, AdminError> {
        let member = self.metadata.snapshot().members.get(node).cloned();
        let member = member.filter(|member| member.state != MemberState::Leaving);
        member.map_or_else(
            || {
                rejected(
                    RejectionCause::UnknownServer,
                    format!("{node} was removed from the cluster or is being removed"),
                )
            },
            Ok,
        )
    }
}
