//! Executes the operations of operators, on any server of the cluster.
//!
//! An operation writes the desired state into the [metadata](crate::metadata), and waits until the leaders of the groups
//! have [reconciled](super::reconciler) their memberships with it. So it is safe to interrupt an operation, and to repeat
//! it on another server. Before it changes anything, it [checks](preflight) that the servers on which it relies are healthy.
//!
//! The functions here block, and run on the operation's own thread.

mod balance;
mod groups;
mod preflight;
mod rebuild;
mod roles;
mod servers;
mod skip;

use std::time::Duration;

use super::Cluster;
use crate::{
    client::{AdminBackend, Obstacle, OperationError, refused},
    consensus::NodeId,
    group::GroupId,
    metadata::{MetadataCommand, MetadataReply, Placement},
    protocol::AdminRequest,
};

/// The timeout of an operation. It is long, because a new replica may have to receive a large state.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl AdminBackend for Cluster {
    fn find_server(&self, server: &str) -> Result<u64, OperationError> {
        self.refresh_within(OPERATION_TIMEOUT)?;
        self.server_named(server)
    }

    fn find_group(&self, name: &str) -> Result<GroupId, OperationError> {
        self.refresh_within(OPERATION_TIMEOUT)?;
        self.group_named(name).map_or_else(|| refused(format!("there is no group {name}")), Ok)
    }

    fn execute(&self, id: u64, request: AdminRequest, obstacle: &Obstacle) -> Result<(), OperationError> {
        // A server that was started a moment ago has not applied the end of its log yet.
        self.refresh_within(OPERATION_TIMEOUT)?;
        match request {
            AdminRequest::Promote(node) => self.promote(NodeId(node), obstacle),
            AdminRequest::Demote(node) => self.demote(NodeId(node), obstacle),
            AdminRequest::RemoveServer(node) => self.remove_server(NodeId(node), obstacle),
            AdminRequest::ReplaceServer { old, new } => {
                self.replace_server(NodeId(old), NodeId(new), obstacle)
            }
            AdminRequest::TransferLeader { group, to } => self.transfer(group, NodeId(to), obstacle),
            AdminRequest::MoveReplica { group, old, new } => self.move_replica(group, old, new, obstacle),
            AdminRequest::RemoveGroup(group) => self.remove_group(group),
            AdminRequest::Skip { group, index } => self.skip(group, index, obstacle),
            AdminRequest::BalanceLeaders => self.balance_leaders(),
            AdminRequest::Rebuild { group, server, from } => {
                self.rebuild(id, group, NodeId(server), NodeId(from), obstacle)
            }
        }
    }
}

impl Cluster {
    /// Returns the id of the server with this address or this id, such as `n3`. The id of a removed server is found too, so
    /// that its removal can be repeated.
    pub(crate) fn server_named(&self, server: &str) -> Result<u64, OperationError> {
        // The table may still list another server at the address, which has moved.
        let (by_address, addresses) = (self.member_at(server), self.context.metadata.addresses());
        let members = &self.context.metadata.read().members;
        let by_id =
            parse_id(server).filter(|node| members.get(*node).is_some() || members.was_removed(*node));
        if let Some(node) = by_address.or(by_id) {
            return Ok(node.0);
        }
        let known: Vec<_> = addresses.iter().map(|(node, address)| format!("{node} at {address}")).collect();
        refused(format!("no server {server} belongs to the cluster; its servers are {}", known.join(", ")))
    }

    /// Returns the server at `address`, as far as this one knows.
    fn member_at(&self, address: &str) -> Option<NodeId> {
        let mut addresses = self.context.metadata.addresses().into_iter();
        addresses.find(|(_, other)| !address.is_empty() && other == address).map(|(node, _)| node)
    }

    /// Waits until `check` finds no obstacle any more, or fails.
    fn wait_for(
        &self,
        obstacle: &Obstacle,
        mut check: impl FnMut() -> Result<Option<String>, OperationError>,
    ) -> Result<(), OperationError> {
        let attempt = |_| match check() {
            Ok(Some(text)) => {
                obstacle.set(text);
                None
            }
            end => Some(end.map(drop)),
        };
        match self.retry(OPERATION_TIMEOUT, attempt) {
            Err(OperationError::Aborted) if self.stop_reason().is_none() => refused(format!(
                "the operation takes too long, but the cluster continues it: {}",
                obstacle.get()
            )),
            end => end,
        }
    }

    /// Commits one command, and returns its reply.
    fn commit_one(&self, command: MetadataCommand) -> Result<MetadataReply, OperationError> {
        self.commit(&[command], OPERATION_TIMEOUT)?.pop().ok_or(OperationError::Aborted)
    }
}

/// Parses the id of a server, such as `n3`. No address looks like that, because it has no port.
fn parse_id(server: &str) -> Option<NodeId> {
    server.strip_prefix('n')?.parse().ok().map(NodeId)
}

/// Describes what a group waits for, unless it has its desired members.
fn why_unsettled(placement: &Placement) -> Option<String> {
    (!placement.is_settled)
        .then(|| format!("a group does not have its replicas yet. {}", placement.describe_move()))
}
