//! Executes the operations of operators, on any server of the cluster.
//!
//! An operation writes the desired state into the [metadata](crate::metadata), and waits until the leaders of the groups
//! have [reconciled](super::reconciler) their memberships with it. So it is safe to interrupt an operation, and to repeat
//! it on another server. Before it changes the role of a server or a leader, it [checks](preflight)
//! that the servers on which it relies are healthy.
//!
//! The functions here block, and run on the operation's own thread.

mod balance;
mod groups;
mod preflight;
mod rebuild;

mod servers;
mod skip;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::ClusterAgent;
use crate::{
    admin::{AdminError, BlockedOn, Operation, refused, spawn_operation},
    consensus::NodeId,
    env::Instant,
    metadata::{MetadataCommand, MetadataReply, Placement},
    node::RefusalReason,
    protocol::{AdminCommand, Response},
};

/// The timeout of an operation. It is long, because a new replica may have to receive a large state.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The maximum number of operations that are in progress at the same time. Each of them has a thread.
const IN_PROGRESS_MAX: usize = 64;

/// After this time without a request, the server assumes that the caller no longer waits for the result.
const RESULT_LIFETIME: Duration = Duration::from_secs(10);

/// The operations by the ids that their callers have chosen, each with the time of the caller's last request.
pub(super) type Operations = BTreeMap<u64, (Operation, Instant)>;

impl ClusterAgent {
    /// Begins an operation, unless it has been begun. Returns its current state.
    ///
    /// An operation may take minutes, and its caller's connection may be lost meanwhile. So the server responds at once. If it
    /// fails, the caller sends the request to another one, which begins the operation again.
    pub(super) fn follow_operation(self: &Arc<Self>, id: u64, command: AdminCommand) -> Response {
        let (mut operations, mut in_progress, refusal) = (self.operations.lock(), 0, self.refusal());
        operations.retain(|_, (operation, asked)| {
            let is_in_progress = matches!(operation.wait(Duration::ZERO), Err(AdminError::InProgress(_)));
            in_progress += usize::from(is_in_progress);
            is_in_progress || asked.elapsed() < RESULT_LIFETIME
        });
        if !operations.contains_key(&id) && (refusal.is_some() || in_progress >= IN_PROGRESS_MAX) {
            return refusal.unwrap_or(Response::refused(RefusalReason::Busy));
        }
        let cluster = Arc::clone(self);
        let execute = move |blocked_on: &BlockedOn| cluster.execute(id, &command, blocked_on);
        let begin = || (spawn_operation("a server has begun it", execute), Instant::now());
        let (operation, asked) = operations.entry(id).or_insert_with(begin);
        *asked = Instant::now();
        match operation.wait(Duration::ZERO) {
            Ok(()) => Response::Done,
            Err(AdminError::Refused(reason)) => Response::Failed(reason),
            // On a server that has stopped, it ends in a moment. It has succeeded if it was the removal of this server.
            Err(AdminError::InProgress(text)) if refusal.is_none() || self.stop_reason().is_some() => {
                Response::InProgress(text)
            }
            Err(_) => refusal.unwrap_or(Response::Unknown),
        }
    }

    fn execute(&self, id: u64, command: &AdminCommand, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        // A server that was started a moment ago has not applied the end of its log yet.
        self.sync_metadata_within(OPERATION_TIMEOUT)?;
        match *command {
            AdminCommand::Promote(server) => self.promote(server, blocked_on),
            AdminCommand::Demote(server) => self.demote(server, blocked_on),
            AdminCommand::RemoveServer(server) => self.remove_server(server, blocked_on),
            AdminCommand::ReplaceServer { old, new } => self.replace_server(old, new, blocked_on),
            AdminCommand::TransferLeader { group, to } => self.transfer(group, to, blocked_on),
            AdminCommand::MoveReplica { group, old, new } => {
                self.move_replica(group, old.0, new.0, blocked_on)
            }
            AdminCommand::RemoveGroup(group) => self.remove_group(group),
            AdminCommand::Skip { group, index } => self.skip(group, index, blocked_on),
            AdminCommand::BalanceLeaders => self.balance_leaders(),
            AdminCommand::Rebuild { group, server, from } => {
                self.rebuild(id, group, server, from, blocked_on)
            }
        }
    }

    /// Returns the id of the server with this address or this id, such as `n3`. The id of a removed server is found too, so
    /// that its removal can be repeated.
    pub(crate) fn server_named(&self, server: &str) -> Result<NodeId, AdminError> {
        // The table may still list another server at the address, which has moved.
        let addresses = self.context.metadata.addresses();
        let by_address = addresses
            .iter()
            .find(|(_, address)| !server.is_empty() && *address == server)
            .map(|(node, _)| *node);
        let members = &self.context.metadata.read().members;
        let by_id =
            parse_id(server).filter(|node| members.get(*node).is_some() || members.was_removed(*node));
        if let Some(node) = by_address.or(by_id) {
            return Ok(node);
        }
        let known: Vec<_> = addresses.iter().map(|(node, address)| format!("{node} at {address}")).collect();
        refused(format!("no server {server} belongs to the cluster; its servers are {}", known.join(", ")))
    }

    /// Waits until `check` no longer returns what blocks the operation, or fails.
    fn wait_for(
        &self,
        blocked_on: &BlockedOn,
        mut check: impl FnMut() -> Result<Option<String>, AdminError>,
    ) -> Result<(), AdminError> {
        let attempt = |_| match check() {
            Ok(Some(text)) => {
                blocked_on.set(text);
                None
            }
            end => Some(end.map(drop)),
        };
        match self.retry(OPERATION_TIMEOUT, attempt) {
            Err(AdminError::Aborted) if self.stop_reason().is_none() => refused(format!(
                "the operation takes too long, but the cluster continues it: {}",
                blocked_on.get()
            )),
            end => end,
        }
    }

    /// Commits one command, and returns its reply.
    fn commit_one(&self, command: MetadataCommand) -> Result<MetadataReply, AdminError> {
        self.commit(&[command], OPERATION_TIMEOUT)?.pop().ok_or(AdminError::Aborted)
    }
}

/// Parses the id of a server, such as `n3`. No address looks like that, because it has no port.
fn parse_id(server: &str) -> Option<NodeId> {
    server.strip_prefix('n')?.parse().ok().map(NodeId)
}

/// Describes what a group waits for, unless it has its desired members.
fn move_blocker(placement: &Placement) -> Option<String> {
    (!placement.is_converged)
        .then(|| format!("a group does not have its replicas yet. {}", placement.describe_move()))
}
