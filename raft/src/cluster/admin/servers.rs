//! Adds, removes and replaces servers.

use super::{
    OPERATION_TIMEOUT, parse_id,
    preflight::{check_removal, check_replacement},
    why_unsettled,
};
use crate::{
    client::{Impairment, Obstacle, OperationError, Reports, RpcError, refused},
    cluster::{Cluster, RESPONSE_TIMEOUT},
    consensus::NodeId,
    env,
    error::ProgramTooOld,
    group::GroupId,
    metadata::{
        ClusterMetadata, MemberChange, MemberReply, MemberState, MemberTable, NewMember, SystemCommand,
        SystemReply,
    },
    protocol::{BootstrapState, Request, Response, VersionSupport},
    runtime::StopReason,
    task::block_on,
    transport::tcp::{DialError, HandshakeError},
};

/// How a server is added.
#[derive(Clone, Copy, Default)]
pub(super) struct Addition {
    /// Whether it stays a learner, even if its program does not ask for that.
    pub(super) is_learner: bool,
    /// The server whose replicas and whose role it gets.
    pub(super) replaces: Option<NodeId>,
}

/// How a server loses its vote.
#[derive(Clone, Copy)]
pub(super) enum Withdrawal {
    Removal,
    Demotion { generation: u64 },
}

impl Cluster {
    /// Adds the server at `address`, which must be waiting to be added, and returns its id when it has its role in the
    /// main group.
    pub(super) fn add_server(
        &self,
        address: &str,
        addition: Addition,
        obstacle: &Obstacle,
    ) -> Result<NodeId, OperationError> {
        let replaces = addition.replaces;
        let mut node = match self.member_at(address) {
            None => self.invite(address, false, addition)?,
            Some(listed) if Some(listed) == replaces => self.invite(address, true, Addition::default())?,
            Some(listed) => {
                self.check_listed(listed, address, addition)?;
                self.announce_replacement(replaces, listed)?;
                listed
            }
        };
        self.wait_for(obstacle, || {
            let state = self.context.metadata.read().members.get(node).map(|member| member.state);
            match state {
                Some(MemberState::Settled | MemberState::Changing) => Ok(None),
                Some(MemberState::Joining) => {
                    // The server may not have received the invitation. Or its directory was emptied after that, and it must
                    // be listed again with a new id.
                    node = self.invite(address, true, addition).unwrap_or(node);
                    Ok(Some(self.why_waiting(node)))
                }
                Some(MemberState::Leaving) | None => refused(format!(
                    "the server at {address} was removed before it had joined, by an operator or because it did not \
                    answer: start it with an empty directory, and add it again"
                )),
            }
        })?;
        Ok(node)
    }

    /// Describes what a server that is joining or being promoted waits for.
    pub(super) fn why_waiting(&self, node: NodeId) -> String {
        block_on(self.join_obstacle_of(node)).unwrap_or_else(|| {
            format!("{node} must receive the end of the log, and a majority must commit its new role")
        })
    }

    fn announce_replacement(&self, old: Option<NodeId>, new: NodeId) -> Result<(), OperationError> {
        let Some(old) = old else { return Ok(()) };
        self.commit_one(SystemCommand::Members(MemberChange::Replace { old: old.0, new: new.0 })).map(drop)
    }

    /// Checks that adding a server that is listed already is only a repetition.
    fn check_listed(&self, node: NodeId, address: &str, addition: Addition) -> Result<(), OperationError> {
        let member = self.context.metadata.read().members.get(node).cloned();
        match member.map(|member| (member.state, member.store, member.is_learner)) {
            Some((MemberState::Leaving, ..)) => refused(format!("the server at {address} is being removed")),
            Some((MemberState::Settled | MemberState::Changing, store, _))
                if self.waiting_store(address).is_ok_and(|(waiting, _)| waiting != store) =>
            {
                refused(format!(
                    "{node} is listed at {address}, but the server there has an empty directory: replace {node} by it"
                ))
            }
            Some((_, _, false)) if addition.is_learner => {
                refused(format!("{node} at {address} is a voter, or is joining as one: demote it instead"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the store of the server at `address`, if it is waiting to be added, and whether it asks to be a learner.
    fn waiting_store(&self, address: &str) -> Result<(u64, bool), OperationError> {
        let from = self.context.metadata.address_of(self.context.server).unwrap_or_default();
        let state = BootstrapState::Created(self.context.initial_members.clone());
        let request = Request::Bootstrap { from, state, clock_ms: env::unix_millis() };
        let is_of_other_cluster = |error: &DialError| {
            matches!(
                error,
                DialError::Handshake(
                    HandshakeError::OtherCluster { .. } | HandshakeError::PredecessorsUnknown { .. }
                )
            )
        };
        match self.call_address(address, &request) {
            Ok(Response::Bootstrap { state: BootstrapState::Joining { store, is_learner }, .. }) => {
                return Ok((store, is_learner));
            }
            Ok(Response::Bootstrap { state: BootstrapState::Created(members), .. })
                if members == self.context.initial_members =>
            {
                return refused(format!(
                    "the server at {address} belongs to this cluster already, and is running"
                ));
            }
            Ok(_) => {}
            Err(RpcError::Unreachable(error)) if is_of_other_cluster(&error) => {}
            Err(error) => return refused(format!("the server at {address} cannot be asked: {error}")),
        }
        refused(format!(
            "the server at {address} is not waiting to be added: start it with an empty directory and `wait_to_be_added`"
        ))
    }

    /// Registers the server at `address`, and tells it its node id. If it `takes_over`, the server that was listed at this
    /// address is removed.
    fn invite(&self, address: &str, takes_over: bool, addition: Addition) -> Result<NodeId, OperationError> {
        let (store, is_learner) = self.waiting_store(address)?;
        let known = match self.call_address(address, &Request::Versions(vec![GroupId::MAIN])) {
            Ok(Response::Versions(versions)) => versions.first().map_or(1, |version| version.known),
            _ => 1,
        };
        let needed = self.context.versions.support(&[GroupId::MAIN])[0].needed;
        if let Err(error) = ProgramTooOld::check(VersionSupport { known, needed }) {
            return refused(format!("the server at {address} runs a program that is too old: {error}"));
        }
        let is_learner = is_learner || addition.is_learner;
        let new_member = NewMember { takes_over, is_learner, ..NewMember::new(address, store) };
        if block_on(self.objection_to(&new_member)).is_some() {
            return refused(format!(
                "a server that is running is still listed at {address}: try again when it has moved"
            ));
        }
        let node = match self.commit_one(SystemCommand::Members(MemberChange::Register(new_member)))? {
            SystemReply::Members(MemberReply::Registered { node }) => node,
            SystemReply::Members(MemberReply::AddressTaken { by }) => {
                return refused(format!(
                    "n{by} is already listed at {address}: if it no longer runs there, remove it first"
                ));
            }
            _ => {
                return refused(format!(
                    "the server at {address} was removed from the cluster before: empty its directory, and start it again"
                ));
            }
        };
        self.announce_replacement(addition.replaces, NodeId(node))?;
        // If the invitation is lost, the caller repeats it while the server is joining.
        let _response = self.call_address(address, &Request::Invite(self.admission(node)));
        Ok(NodeId(node))
    }

    fn call_address(&self, address: &str, request: &Request) -> Result<Response, RpcError> {
        block_on(self.pool.to(address).call(request, RESPONSE_TIMEOUT))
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

    /// Adds the server `new` unless it is a member, gives it the vote of `old`, and then removes `old`.
    pub(super) fn replace_server(
        &self,
        old: NodeId,
        new: &str,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        let address = self.address_named(new)?;
        let new = self.add_server(&address, Addition { is_learner: false, replaces: Some(old) }, obstacle)?;
        let (voters, is_learner) = {
            let members = &self.context.metadata.read().members;
            (members.voters(), members.get(new).is_some_and(|member| !member.is_voter()))
        };
        if is_learner && voters.contains(&old.0) {
            // Check this first, because a promotion deletes the server's copies of the groups that do not need it yet.
            self.preflight(obstacle, |reports| {
                check_replacement(reports, old, new, &self.context.metadata.read())
            })?;
            self.promote(new, obstacle)?;
        }
        // The removal has begun already, unless the new server was a member before. Do not wait for the groups yet. They may
        // need a replica on `old` until it is removed, and it may be down.
        self.remove_server(old, obstacle)?;
        if self.context.server == old {
            // This server learns nothing more. The groups that it has left have settled.
            return Ok(());
        }
        self.wait_for_replicas_on(new, obstacle)
    }

    /// Returns the address of a server that is given by its address, or by its id if it is a member.
    fn address_named(&self, server: &str) -> Result<String, OperationError> {
        if parse_id(server).is_none() {
            return Ok(server.to_owned());
        }
        let address = self.context.metadata.address_of(NodeId(self.server_named(server)?));
        let address = address.filter(|address| !address.is_empty());
        address.map_or_else(
            || refused(format!("{server} was removed, or has no address: choose another server")),
            Ok,
        )
    }

    /// Removes a server from the cluster, after the groups have moved their replicas to other servers.
    pub(super) fn remove_server(&self, node: NodeId, obstacle: &Obstacle) -> Result<(), OperationError> {
        match self.withdraw_vote(node, Withdrawal::Removal, obstacle)? {
            SystemReply::Members(MemberReply::LastVoter) => {
                return refused(format!(
                    "{node} is the last member of its cluster that votes: to end the cluster, stop it"
                ));
            }
            SystemReply::Members(MemberReply::NotListed) => {
                return refused(format!("{node} does not belong to the cluster"));
            }
            _ => {}
        }
        let end = self.wait_for(obstacle, || {
            let metadata = self.context.metadata.read();
            let in_main = || {
                format!("{node} is leaving the main group: check that a majority of the others is running")
            };
            Ok((!metadata.members.was_removed(node))
                .then(|| metadata.groups.why_needed(node).unwrap_or_else(in_main)))
        });
        // A server that removes itself learns nothing more from the cluster after its removal, and stops.
        let has_left =
            node == self.context.server && matches!(self.main.node.stop_reason(), Some(StopReason::Removed));
        if has_left { Ok(()) } else { end }
    }

    /// Commits that a server must leave or be demoted, if that is safe. Of two such changes at the same time, the second is
    /// checked again.
    pub(super) fn withdraw_vote(
        &self,
        node: NodeId,
        how: Withdrawal,
        obstacle: &Obstacle,
    ) -> Result<SystemReply, OperationError> {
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
            let command = SystemCommand::Members(match how {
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
                return Ok(SystemReply::Members(MemberReply::Done));
            }
            self.commit_one(self.preflight(obstacle, plan)?)
        };
        let is_outdated = Ok(SystemReply::Members(MemberReply::VotersChanged));
        self.retry(OPERATION_TIMEOUT, |_| Some(attempt()).filter(|end| *end != is_outdated))
    }
}
