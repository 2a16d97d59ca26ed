//! Adds, removes and replaces servers.

use super::OPERATION_TIMEOUT;
use crate::{
    client::{OperationError, RpcError, refused},
    cluster::{Cluster, RESPONSE_TIMEOUT},
    consensus::NodeId,
    env,
    error::ProgramTooOld,
    group::{GroupId, server_of},
    metadata::{
        Admission, ClusterMetadata, MemberChange, MemberReply, MemberState, NewMember, SystemCommand,
        SystemReply,
    },
    protocol::{BootstrapState, Request, Response, VersionSupport},
    runtime::StopReason,
    task::block_on,
    transport::tcp::{DialError, HandshakeError},
};

impl Cluster {
    /// Adds the server at `address`, which must be waiting to be added, and returns its id when it is a voter of the main
    /// group. If it `replaces` the server that is listed at the same address, that one is removed.
    pub(super) fn add_server(
        &self,
        address: &str,
        replaces: Option<NodeId>,
    ) -> Result<NodeId, OperationError> {
        let mut node = match self.member_at(address) {
            None => self.invite(address, false)?,
            Some(listed) if Some(listed) == replaces => self.invite(address, true)?,
            Some(listed) => self.check_listed(listed, address)?,
        };
        self.retry(OPERATION_TIMEOUT, |_| {
            let state = self.context.metadata.read().members.get(node).map(|member| member.state);
            match state {
                Some(MemberState::Voter) => return Some(Ok(node)),
                // The server may not have received the invitation. Or its directory was emptied after that, and it must
                // be listed again with a new id.
                Some(MemberState::Joining) => node = self.invite(address, true).unwrap_or(node),
                Some(MemberState::Leaving) | None => {
                    return Some(refused(format!(
                        "the server at {address} was removed before it had joined, by an operator or because it did not \
                        answer: start it with an empty directory, and add it again"
                    )));
                }
            }
            None
        })
    }

    fn member_at(&self, address: &str) -> Option<NodeId> {
        self.context.metadata.read().members.node_at(address)
    }

    /// Checks that adding a server that is listed already is only a repetition.
    fn check_listed(&self, node: NodeId, address: &str) -> Result<NodeId, OperationError> {
        let member = self.context.metadata.read().members.get(node).cloned();
        match member.map(|member| (member.state, member.store)) {
            Some((MemberState::Leaving, _)) => refused(format!("the server at {address} is being removed")),
            Some((MemberState::Voter, store))
                if self.waiting_store(address).is_ok_and(|waiting| waiting != store) =>
            {
                refused(format!(
                    "{node} is listed at {address}, but the server there has an empty directory: replace {node} by it"
                ))
            }
            _ => Ok(node),
        }
    }

    /// Returns the store of the server at `address`, if it is waiting to be added.
    fn waiting_store(&self, address: &str) -> Result<u64, OperationError> {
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
            Ok(Response::Bootstrap { state: BootstrapState::Joining { store }, .. }) => return Ok(store),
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
    fn invite(&self, address: &str, takes_over: bool) -> Result<NodeId, OperationError> {
        let store = self.waiting_store(address)?;
        let known = match self.call_address(address, &Request::Versions(vec![GroupId::MAIN])) {
            Ok(Response::Versions(versions)) => versions.first().map_or(1, |version| version.known),
            _ => 1,
        };
        let needed = self.context.versions.support(&[GroupId::MAIN])[0].needed;
        if let Err(error) = ProgramTooOld::check(VersionSupport { known, needed }) {
            return refused(format!("the server at {address} runs a program that is too old: {error}"));
        }
        let new_member = NewMember { address: address.to_owned(), store, takes_over };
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
        // If the invitation is lost, the caller repeats it while the server is joining.
        let _response = self.call_address(address, &Request::Invite(self.admission(node)));
        Ok(NodeId(node))
    }

    /// Returns the information with which the server that was registered as `node` starts.
    pub(crate) fn admission(&self, node: u64) -> Admission {
        let addresses = self.context.metadata.read().members.addresses();
        Admission { node, initial_members: self.context.initial_members.clone(), addresses }
    }

    fn call_address(&self, address: &str, request: &Request) -> Result<Response, RpcError> {
        block_on(self.pool.to(address).call(request, RESPONSE_TIMEOUT))
    }

    /// Waits until all groups that get a replica on this server have their desired members.
    pub(super) fn wait_for_replicas_on(&self, server: NodeId) -> Result<(), OperationError> {
        let unsettled = || {
            let groups = &self.context.metadata.read().groups;
            let mut unsettled =
                groups.unsettled().filter(|(_, placement)| placement.replica_on(server).is_some());
            unsettled.next().map(|(_, placement)| placement.name.clone())
        };
        let end = self.retry(OPERATION_TIMEOUT, |_| unsettled().is_none().then_some(Ok(())));
        match unsettled() {
            Some(name) if end.is_err() && self.main.node.stop_reason().is_none() => refused(format!(
                "{server} is a member, but the group {name} still lacks replicas: check that all its servers are \
                running, and that their programs start the group"
            )),
            _ => end,
        }
    }

    /// Adds the server at the address `new`, and then removes `old`.
    pub(super) fn replace_server(&self, old: NodeId, new: &str) -> Result<(), OperationError> {
        let new = self.add_server(new, Some(old))?;
        // Do not wait for the groups yet. They may need a replica on `old` until it is removed, and it may be down.
        self.remove_server(old)?;
        if self.context.server == old {
            // This server learns nothing more. The groups that it has left have settled.
            return Ok(());
        }
        self.wait_for_replicas_on(new)
    }

    /// Removes a server from the cluster, after the groups have moved their replicas to other servers.
    pub(super) fn remove_server(&self, node: NodeId) -> Result<(), OperationError> {
        match self.dismiss(node)? {
            SystemReply::Members(MemberReply::LastMember) => {
                return refused(format!(
                    "{node} is the last member of its cluster: to end the cluster, stop it"
                ));
            }
            SystemReply::Members(MemberReply::NotListed) => {
                return refused(format!("{node} does not belong to the cluster"));
            }
            _ => {}
        }
        let metadata = &self.context.metadata;
        let end =
            self.retry(OPERATION_TIMEOUT, |_| metadata.read().members.was_removed(node).then_some(Ok(())));
        // A server that removes itself learns nothing more from the cluster after its removal, and stops.
        match (self.main.node.stop_reason(), metadata.read().groups.why_needed(node)) {
            (Some(StopReason::Removed), _) if node == self.context.server => Ok(()),
            (None, Some(reason)) if end.is_err() => refused(reason),
            _ => end,
        }
    }

    /// Commits that a server must leave, if that is safe. Of two removals at the same time, the second is checked again.
    fn dismiss(&self, node: NodeId) -> Result<SystemReply, OperationError> {
        let attempt = || {
            let metadata = self.context.metadata.read().clone();
            let voters = metadata.members.voters();
            self.check_majorities_without(node, metadata)?;
            self.commit_one(SystemCommand::Members(MemberChange::DismissAmong { node: node.0, voters }))
        };
        let is_outdated = Ok(SystemReply::Members(MemberReply::VotersChanged));
        self.retry(OPERATION_TIMEOUT, |_| Some(attempt()).filter(|end| *end != is_outdated))
    }

    /// Refuses to remove a running server if a group would then lack a running majority. Removing a server that is down
    /// never reduces the number of running replicas.
    fn check_majorities_without(
        &self,
        node: NodeId,
        metadata: ClusterMetadata,
    ) -> Result<(), OperationError> {
        let mut after = metadata;
        if after.members.get(node).is_none_or(|member| member.state != MemberState::Voter) {
            return Ok(());
        }
        let running = block_on(self.running_servers(after.members.in_state(MemberState::Voter)));
        let (_, changed) = after.apply(SystemCommand::Members(MemberChange::Dismiss(node.0)));
        let down = |members: &[NodeId]| {
            let down: Vec<_> = members
                .iter()
                .map(|node| server_of(*node))
                .filter(|server| !running.contains(server))
                .collect();
            (2 * down.len() >= members.len())
                .then(|| down.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))
        };
        let voters: Vec<_> = after.members.in_state(MemberState::Voter).collect();
        let mut groups = changed.iter().filter_map(|group| after.groups.group(*group));
        let stopped = down(&voters).map(|down| ("the cluster".to_owned(), down)).or_else(|| {
            groups.find_map(|placement| {
                Some((format!("the group {}", placement.name), down(&placement.members)?))
            })
        });
        match stopped.filter(|_| running.contains(&node)) {
            Some((what, down)) => refused(format!(
                "without {node}, {what} would stop, because too few of the others are running: start {down}, or first \
                remove those that are lost"
            )),
            None => Ok(()),
        }
    }
}
