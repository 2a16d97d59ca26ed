//! Executes admin operations. Any server in the cluster can run them.
//!
//! 1. [`Operations::follow`] starts the operation on a thread of its own, where it may block. The caller polls it.
//! 2. Before a server's role changes or leadership moves, [`preflight`] checks that the servers involved are healthy.
//! 3. [`servers`] and [`groups`] commit the desired state to the [metadata](crate::metadata), and wait until the group
//!    leaders have [reconciled](super::membership) their memberships with it. An interrupted operation can therefore be
//!    retried on another server.
//!
//! [`balance`] plans leadership transfers, and [`compact`] frees disk space. A [skip](super::skip) and a
//! [rebuild](super::repair) are passed on to their features.

mod balance;
mod compact;
mod groups;
mod preflight;
mod servers;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{monitoring::Watchdog, repair::Rebuilder, skip::Skipper};
use crate::{
    admin::{AdminError, BlockedOn, Operation, RejectionCause, rejected, spawn_operation},
    env::{Instant, sync::Mutex},
    health::{Conditions, Kind},
    metadata::Placement,
    node::RejectionReason,
    protocol::{AdminCommand, ErrorResponse},
    replica::{GroupConfig, Replicas, Runtime},
    services::{MetadataStore, OPERATION_TIMEOUT, Peers, Services},
};

/// Maximum number of concurrent operations, each of which uses a thread.
const IN_PROGRESS_MAX: usize = 64;

/// How long an operation's result is retained after the caller last polled for it.
const RESULT_LIFETIME: Duration = Duration::from_secs(10);

/// Executes admin operations.
pub(crate) struct Operations {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    runtime: Arc<Runtime>,
    config: Arc<GroupConfig>,
    peers: Arc<Peers>,
    skipper: Arc<Skipper>,
    rebuilder: Rebuilder,
    watchdog: Arc<Watchdog>,
    conditions: Conditions,
    /// Operations by caller-chosen ID, each with the time it was last polled.
    begun: Mutex<BTreeMap<u64, (Operation, Instant)>>,
}

impl Operations {
    pub(crate) fn new(
        services: &Services,
        skipper: &Arc<Skipper>,
        rebuilder: Rebuilder,
        watchdog: &Arc<Watchdog>,
    ) -> Self {
        let Services { metadata, replicas, runtime, config, peers, conditions, .. } = services.clone();
        Self {
            metadata,
            replicas,
            runtime,
            config,
            peers,
            skipper: Arc::clone(skipper),
            rebuilder,
            watchdog: Arc::clone(watchdog),
            conditions,
            begun: Mutex::default(),
        }
    }

    /// Starts the operation with this `id`, unless it was already started. Returns `Ok` if it has succeeded,
    /// and otherwise an error response, which is `InProgress` while it is running.
    ///
    /// An operation may take minutes and outlive the caller's connection, so the server responds immediately.
    /// If this server fails, the caller retries on another one, which restarts the operation.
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
        let begin = || (spawn_operation("a server has started it", execute), Instant::now());
        let (operation, asked) = operations.entry(id).or_insert_with(begin);
        *asked = Instant::now();
        match operation.wait(Duration::ZERO) {
            Ok(()) => Ok(()),
            Err(AdminError::Rejected { cause, message }) => {
                Err(ErrorResponse::OperationRejected(cause, message))
            }
            // Report progress even if this server has stopped, because the operation then finishes shortly.
            // The operation succeeds if it was this server's own removal.
            Err(AdminError::InProgress(text)) if availability != Err(RejectionReason::NoLeader) => {
                Err(ErrorResponse::InProgress(self.name_full_disk(text)))
            }
            Err(_) => Err(availability.err().map_or(ErrorResponse::Unknown, Into::into)),
        }
    }

    fn execute(&self, id: u64, command: &AdminCommand, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        // Sync the metadata first, because a server that just started may not have applied its entire log
        // yet.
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
            AdminCommand::Compact => self.compact(blocked_on),
            AdminCommand::BalanceLeaders => self.balance_leaders(),
            AdminCommand::Rebuild { group, server, from } => {
                self.rebuilder.rebuild(id, group, server, from, blocked_on)
            }
        }
    }

    /// Adds to the description of a problem that this server's disk is full, if it is. An entry that cannot be
    /// written only times out, which does not reveal the cause.
    fn name_full_disk(&self, problem: String) -> String {
        match self.conditions.list().into_iter().find(|condition| condition.kind == Kind::DiskFull) {
            Some(full) => format!("{problem}; {} says: {}", self.metadata.server, full.message),
            None => problem,
        }
    }

    /// Polls `check` until it stops reporting a blocker or fails.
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
                format!(
                    "the operation is taking too long but continues in the background: {}",
                    blocked_on.get()
                ),
            ),
            end => end,
        }
    }
}

/// Describes what a group is waiting for, or returns `None` if it has its desired members.
fn move_blocker(placement: &Placement) -> Option<String> {
    (!placement.is_converged)
        .then(|| format!("a group does not have its replicas yet: {}", placement.describe_move()))
}
