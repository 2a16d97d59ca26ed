//! Rebuilds a replica whose state is wrong from a replica that the operator has chosen.
//!
//! The server with the wrong replica stops it, stores a copy of the right state as its snapshot, as a
//! [repair](crate::repair) does, and starts it again. The log and the membership stay as they are. If the
//! copy fails, the replica starts from its own snapshot and log.
//!
//! The entries that have caused the difference could cause another one if they were applied again. So the
//! source of the copy also makes a snapshot, and both discard these entries.

use std::{io, sync::Arc, time::Duration};

use slog::info;

use super::state_copy;
use crate::{
    admin::{AdminError, BlockedOn, RefusalCause, refused, rpc},
    cluster::{MetadataStore, OPERATION_TIMEOUT, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, Verifier, retry},
    consensus::{LogIndex, NodeId},
    env::Instant,
    group::GroupId,
    health::Conditions,
    metadata::ServerId,
    node::Export,
    protocol::{AdminCommand, AdminRequest, Response},
    replica::{Replica, Replicas, Suspended},
    task::{block_on, timeout},
};

/// A rebuild fails if the chosen replica does not catch up with the wrong one within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a replica cannot be rebuilt from the chosen one.
#[derive(Debug, thiserror::Error)]
pub(super) enum RebuildError {
    #[error("{0} has no replica of the group, so choose another server")]
    NoReplica(ServerId),
    #[error("{0} gives no copy, because it does not answer, or does not run the group")]
    NotRunning(ServerId),
    #[error("{0} gives no copy, because its state has failed: choose a server whose state is right")]
    StateFailed(ServerId),
    #[error("the group would have no majority meanwhile: start its other servers first")]
    NoMajority,
    #[error("the group has no leader, or this replica does not apply its log")]
    Behind,
    #[error("it cannot make a snapshot: see its log")]
    NoSnapshot,
}

impl RebuildError {
    const fn cause(&self) -> RefusalCause {
        match self {
            Self::NotRunning(_) | Self::NoMajority | Self::Behind => RefusalCause::Unhealthy,
            Self::NoReplica(_) | Self::StateFailed(_) | Self::NoSnapshot => RefusalCause::NotPossible,
        }
    }
}

/// Rebuilds replicas.
pub(crate) struct Rebuilder {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    verifier: Arc<Verifier>,
    conditions: Conditions,
}

impl Rebuilder {
    pub(crate) fn new(
        metadata: &Arc<MetadataStore>,
        replicas: &Arc<Replicas>,
        peers: &Arc<Peers>,
        verifier: &Arc<Verifier>,
        conditions: &Conditions,
    ) -> Self {
        Self {
            metadata: Arc::clone(metadata),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            verifier: Arc::clone(verifier),
            conditions: conditions.clone(),
        }
    }

    /// Has `server` rebuild its replica of `group` from the replica on the server `from`.
    pub(crate) fn rebuild(
        &self,
        id: u64,
        group: GroupId,
        server: ServerId,
        from: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        if server == from {
            return refused(
                RefusalCause::NotPossible,
                format!("{server} cannot be rebuilt from itself: choose a server whose state is right"),
            );
        }
        if server == self.metadata.server {
            return self.rebuild_replica(group, from, blocked_on);
        }
        let request = AdminRequest::Execute { id, command: AdminCommand::Rebuild { group, server, from } };
        let mut answered = Instant::now();
        self.metadata.retry(OPERATION_TIMEOUT, |_| {
            match block_on(self.peers.send(server, request.clone(), PROBE_TIMEOUT)) {
                Ok(Response::Done) => return Some(Ok(())),
                Ok(Response::OperationRefused(cause, message)) => return Some(refused(cause, message)),
                Ok(Response::Unknown) => return Some(Err(AdminError::Aborted)),
                Ok(Response::InProgress(text)) => {
                    blocked_on.set(text);
                    answered = Instant::now();
                }
                _ => {}
            }
            (answered.elapsed() >= RESPONSE_TIMEOUT).then(|| {
                refused(
                    RefusalCause::Unhealthy,
                    format!("{server} does not answer, or knows no leader: start it, then try again"),
                )
            })
        })
    }

    /// Replaces the state of this server's replica of `group` with that of the replica on the server `from`.
    fn rebuild_replica(
        &self,
        group: GroupId,
        from: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        let server = self.metadata.server;
        let what = self.metadata.describe(group);
        let refusal = |cause, reason: &str| {
            let message = format!("the replica of {what} on {server} was not rebuilt: {reason}");
            AdminError::Refused { cause, message }
        };
        let failed = |reason: &str| refusal(RefusalCause::NotPossible, reason);
        let replica = if group == GroupId::METADATA { None } else { self.replicas.running(group) };
        let replica = replica.ok_or_else(|| failed("it does not run there"))?;
        let source =
            self.check_rebuild(&replica, from).map_err(|error| refusal(error.cause(), &error.to_string()))?;
        blocked_on.set(format!("{server} receives the state of {from}"));
        block_on(timeout(RESPONSE_TIMEOUT, self.hand_over(&replica, source)));
        let not_running = || failed("it does not run there, or does not start again: see the log");
        let suspended = self.replicas.suspend(group).ok_or_else(not_running)?;
        self.replace_state(&suspended, &replica, from).map_err(|error| failed(&error.to_string()))?;
        drop(suspended);
        let replica = self.replicas.get(group).ok_or_else(not_running)?;
        info!(self.conditions.logger(), # "resolved", "the replica of {what} on this server was rebuilt from {from}");
        // The servers report a difference until a comparison shows that it has ended.
        block_on(timeout(RESPONSE_TIMEOUT, replica.read_barrier()));
        let _index = block_on(self.verifier.add_digest_entry(group));
        Ok(())
    }

    /// Checks that the source runs, and that the group keeps its majority while `replica` does not vote. A
    /// group with only two voters has to wait in any case. Returns the id of the source's replica.
    fn check_rebuild(&self, replica: &Replica, from: ServerId) -> Result<NodeId, RebuildError> {
        let membership = replica.node.status().core.membership;
        let Some(source) = membership.members().find(|node| ServerId::of(*node) == from) else {
            return Err(RebuildError::NoReplica(from));
        };
        let request = rpc::GetReplicaStatus(replica.group);
        let running =
            block_on(self.peers.call_all(membership.members().map(ServerId::of), request, PROBE_TIMEOUT));
        let status = running.get(&from).ok_or(RebuildError::NotRunning(from))?;
        if status.failure.is_some() {
            return Err(RebuildError::StateFailed(from));
        }
        let is_running = |node| node != replica.id() && running.contains_key(&ServerId::of(node));
        let voters = &membership.voters;
        let is_needed = voters.nodes().count() > 2 && !voters.is_quorum(is_running);
        if is_needed { Err(RebuildError::NoMajority) } else { Ok(source) }
    }

    /// Brings `source` up to date before `replica` stops. If the group needs the vote of `replica`, the source
    /// learns of no commit afterwards, and so would have no copy that is new enough. A step that fails only
    /// makes that more likely.
    async fn hand_over(&self, replica: &Replica, source: NodeId) {
        let _has_leader = replica.read_barrier().await;
        // A replica that follows never applies more than its leader.
        let _transferred = replica.node.transfer_leader(source).await;
        // A sole voter still leads, and would go on committing.
        let _paused = replica.node.pause_commands(RESPONSE_TIMEOUT).await;
        // The source answers this when it has applied all that is committed.
        let _is_current = self
            .peers
            .call(ServerId::of(source), rpc::CanExport(vec![replica.group]), RESPONSE_TIMEOUT)
            .await;
    }

    /// Stores the state of the server `from` as the snapshot of a replica that has stopped.
    fn replace_state(&self, suspended: &Suspended<'_>, stopped: &Replica, from: ServerId) -> io::Result<()> {
        let group = stopped.group;
        let log = self.replicas.log().ok_or(io::ErrorKind::Interrupted)?;
        let reader = log.reader(group).map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
        // The state must not go back.
        let at_least = stopped.node.last_applied().0.max(reader.summary().snapshot);
        let copy = self
            .peers
            .connection_to(from)
            .and_then(|source| state_copy::fetch(&source, group, at_least, true));
        let Export { last, membership, write, .. } =
            copy.map_err(|error| io::Error::other(format!("{from} gives no copy ({error})")))?;
        log.replace_snapshot(&reader, last, membership, write, Vec::new()).map_err(io::Error::other)?;
        // A state on disk that has as many entries as the snapshot would be used in its place. If the server
        // crashes before this, the rebuild has not succeeded, and the next comparison reports the difference
        // again.
        suspended.discard_state(stopped.id())
    }
}

/// Has a replica that was chosen as the right one store its state, when that contains the entries up to
/// `at_least`. Otherwise it would apply its log again after a restart, perhaps with another result.
pub(super) fn store_state(replica: &Replica, at_least: LogIndex) -> Result<(), RebuildError> {
    let node = &replica.node;
    // Each request waits for its result. It is repeated only if the node refuses it, because it is busy or
    // slow.
    if node.last_applied() < at_least {
        let caught_up = retry(replica, CATCH_UP_TIMEOUT, |rest| {
            block_on(timeout(rest, replica.barrier_at(at_least)))?.applied().map(Ok)
        });
        caught_up.map_err(|_| RebuildError::Behind)?;
    }
    let last = node.last_applied().max(at_least);
    let failed_before = node.status().counters.snapshots_failed;
    let stored = retry(replica, OPERATION_TIMEOUT, |rest| {
        let status = node.status();
        if status.failure.is_some()
            || status.stopped.is_some()
            || status.counters.snapshots_failed > failed_before
        {
            return Some(Err(AdminError::Aborted));
        }
        block_on(timeout(rest, node.discard_log(last)))?.applied().map(|_| Ok(()))
    });
    stored.map_err(|_| RebuildError::NoSnapshot)
}
