//! Executes the operations of operators, on any server of the cluster.
//!
//! An operation writes the desired state into the [metadata](crate::metadata), and waits until the leaders of the groups
//! have [reconciled](super::reconciler) their memberships with it. So it is safe to interrupt an operation, and to repeat
//! it on another server. The functions here block, and run on the operation's own thread.

mod balance;
mod groups;
mod servers;

use std::time::Duration;

use super::Cluster;
use crate::{
    client::{AdminBackend, OperationError, refused},
    consensus::NodeId,
    group::GroupId,
    metadata::{SystemCommand, SystemReply},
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

    fn execute(&self, request: AdminRequest) -> Result<(), OperationError> {
        // A server that was started a moment ago has not applied the end of its log yet.
        self.refresh_within(OPERATION_TIMEOUT)?;
        match request {
            AdminRequest::AddServer(address) => {
                let new = self.add_server(&address, None)?;
                self.wait_for_replicas_on(new)
            }
            AdminRequest::RemoveServer(node) => self.remove_server(NodeId(node)),
            AdminRequest::ReplaceServer { old, new } => self.replace_server(NodeId(old), &new),
            AdminRequest::TransferLeader { group, to } => self.transfer_leader(group, NodeId(to)),
            AdminRequest::MoveReplica { group, old, new } => self.move_replica(group, old, new),
            AdminRequest::RemoveGroup(group) => self.remove_group(group),
            AdminRequest::BalanceLeaders => self.balance_leaders(),
        }
    }
}

impl Cluster {
    /// Returns the id of the server with this address or this id, such as `n3`. The id of a removed server is found too, so
    /// that its removal can be repeated.
    pub(crate) fn server_named(&self, server: &str) -> Result<u64, OperationError> {
        let members = &self.context.metadata.read().members;
        let by_id = server.strip_prefix('n').and_then(|id| id.parse().ok()).map(NodeId);
        let by_id = by_id.filter(|node| members.get(*node).is_some() || members.was_removed(*node));
        if let Some(node) = members.node_at(server).or(by_id) {
            return Ok(node.0);
        }
        let known: Vec<_> =
            members.iter().map(|(node, member)| format!("{node} at {}", member.address)).collect();
        refused(format!("no server {server} belongs to the cluster; its servers are {}", known.join(", ")))
    }

    /// Commits one command, and returns its reply.
    fn commit_one(&self, command: SystemCommand) -> Result<SystemReply, OperationError> {
        self.commit(&[command], OPERATION_TIMEOUT)?.pop().ok_or(OperationError::Aborted)
    }
}
