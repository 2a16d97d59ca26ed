//! Executes the operations of operators, on any server of the cluster.
//!
//! An operation writes the desired state into the [metadata](crate::metadata), and waits until the leaders of
//! the groups have [reconciled](super::membership) their memberships with it. So it is safe to interrupt an
//! operation, and to repeat it on another server. Before it changes the role of a server or a leader, it
//! [checks](preflight) that the servers on which it relies are healthy.
//!
//! The functions here block, and run on the operation's own thread.

mod balance;
mod groups;
mod preflight;

mod servers;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{MetadataStore, OPERATION_TIMEOUT, Peers, Rebuilder, Skipper};
use crate::{
    admin::{AdminError, BlockedOn, Operation, RejectionCause, rejected, spawn_operation},
    env::{Instant, sync::Mutex},
    health::Conditions,
    metadata::Placement,
    node::RejectionReason,
    protocol::{AdminCommand, ErrorResponse},
    replica::Replicas,
};

/// The maximum number of operations that are in progress at the same time. Each of them has a thread.
const IN_PROGRESS_MAX: usize = 64;

/// After this time without a request, the server assumes that the caller no longer waits for the result.
const RESULT_LIFETIME: Duration = Duration::from_secs(10);

/// Executes the operations of operators.
pub(crate) struct Operations {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    skipper: Arc<Skipper>,
    rebuilder: Rebuilder,
    conditions: Conditions,
    /// The operations by the ids that their callers have chosen, each with the time of the last request.
    begun: Mutex<BTreeMap<u64, (Operation, Instant)>>,
}

impl Operations {
    pub(crate) fn new(
        metadata: &Arc<MetadataStore>,
        replicas: &Arc<Replicas>,
        peers: &Arc<Peers>,
        skipper: &Arc<Skipper>,
        rebuilder: Rebuilder,
        conditions: &Conditions,
    ) -> Self {
        Self {
            metadata: Arc::clone(metadata),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            skipper: Arc::clone(skipper),
            rebuilder,
            conditions: conditions.clone(),
            begun: Mutex::default(),
        }
    }

    /// Begins an operation, unless it has been begun. Returns its current state.
    ///
    /// An operation may take minutes, and its caller's connection may be lost meanwhile. So the server
    /// responds at once. If it fails, the caller sends the request to another one, which begins the operation
    /// again.
    pub(crate) fn follow(self: &Arc<Self>, id: u64, command: AdminCommand) -> Result<(), ErrorResponse> {
        let availability = self.metadata.require_leader();
        let mut operations = self.begun.lock();
        let mut in_progress = 0;
        operations.retain(|_, (operation, asked)| {
            let is_in_progress = matches!(operation.wait(Duration::ZERO), Err(AdminError::InProgress(_)));
            in_progress += usize::from(is_in_progress);
            is_in_progress || asked.elapsed() < RESULT_LIFETIME
        });
        if !operations.contains_key(&id) {
            availability?;
            if in_progress >= IN_PROGRESS_MAX {
                return Err(RejectionReason::Busy.into());
            }
        }
        let this = Arc::clone(self);
        let execute = move |blocked_on: &BlockedOn| this.execute(id, &command, blocked_on);
        let begin = || (spawn_operation("a server has begun it", execute), Instant::now());
        let (operation, asked) = operations.entry(id).or_insert_with(begin);
        *asked = Instant::now();
        match operation.wait(Duration::ZERO) {
            Ok(()) => Ok(()),
            Err(AdminError::Rejected { cause, message }) => {
                Err(ErrorResponse::OperationRejected(cause, message))
            }
            // On a server that has stopped, it ends in a moment. It has succeeded if it was the removal of
            // this server.
            Err(AdminError::InProgress(text)) if availability != Err(RejectionReason::NoLeader) => {
                Err(ErrorResponse::InProgress(text))
            }
            Err(_) => Err(availability.err().map_or(ErrorResponse::Unknown, Into::into)),
        }
    }

    fn execute(&self, id: u64, command: &AdminCommand, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        // A server that was started a moment ago has not applied the end of its log yet.
        self.metadata.sync_within(OPERATION_TIMEOUT)?;
        match *command {
            AdminCommand::Promote(server) => self.promote(server, blocked_on),
            AdminCommand::Demote(server) => self.demote(server, blocked_on),
            AdminCommand::RemoveServer(server) => self.remove_server(server, blocked_on),
            AdminCommand::ReplaceServer { old, new } => self.replace_server(old, new, blocked_on),
            AdminCommand::TransferLeader { group, to } => self.transfer(group, to, blocked_on),
            AdminCommand::MoveReplica { group, old, new } => self.move_replica(group, old, new, blocked_on),
            AdminCommand::RemoveGroup(group) => self.remove_group(group),
            AdminCommand::Skip { group, index } => self.skipper.skip(group, index, blocked_on),
            AdminCommand::BalanceLeaders => self.balance_leaders(),
            AdminCommand::Rebuild { group, server, from } => {
                self.rebuilder.rebuild(id, group, server, from, blocked_on)
            }
        }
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
        match self.metadata.retry(OPERATION_TIMEOUT, attempt) {
            Err(AdminError::Aborted) if self.replicas.stop_reason().is_none() => rejected(
                RejectionCause::TooSlow,
                format!("the operation takes too long, but the cluster continues it: {}", blocked_on.get()),
            ),
            end => end,
        }
    }
}

/// Describes what a group waits for, unless it has its desired members.
fn move_blocker(placement: &Placement) -> Option<String> {
    (!placement.is_converged)
        .then(|| format!("a group does not have its replicas yet. {}", placement.describe_move()))
}
