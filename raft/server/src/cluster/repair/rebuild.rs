//! Rebuilds a diverged replica from a source replica chosen by the operator.
//!
//! The server stops its diverged replica, installs a copy of the source's state as its snapshot (as a
//! [repair](super) does), and restarts it. The log and the membership are unchanged. If the copy
//! fails, the replica restarts from its own snapshot and log.
//!
//! **Precondition: while the replica is stopped, the source can still learn of every commit that the replica
//! applied.** This matters because the copy must not be older than the state it replaces. The precondition
//! holds automatically if the other voters form a majority. In a group with two voters, the replica first
//! steps down and waits until the source reaches the replica's commit index. A sole voter cannot step down, so
//! the operator must promote the source first. That is impossible if the group was created with one replica,
//! so such a group is rebuilt while it is idle.
//!
//! Replaying the entries that caused the divergence could cause it again, so the source also takes a
//! snapshot, and both replicas discard those entries.

use std::{io, sync::Arc};

use slog::info;

use super::state_copy;
use crate::{
    admin::{AdminError, BlockedOn, RejectionCause, rejected},
    cluster::divergence::Verifier,
    consensus::{LogIndex, NodeId},
    env::{Instant, thread},
    group::GroupId,
    health::Conditions,
    log::internals::{LogRepair as _, ReaderRepair as _},
    metadata::{Placement, ServerId},
    node::Export,
    protocol::{AdminCommand, ErrorResponse, RpcError, rpc},
    replica::{Replica, Replicas, Runtime, Suspended},
    services::{
        CATCH_UP_TIMEOUT, CHECK_INTERVAL, MetadataStore, OPERATION_TIMEOUT, PROBE_TIMEOUT, Peers,
        RESPONSE_TIMEOUT, Services, retry,
    },
    task::{block_on, timeout},
};

/// Why a replica cannot be rebuilt from the chosen source.
#[derive(Debug, thiserror::Error)]
enum RebuildError {
    #[error("{0} has no replica of the group; choose another server")]
    NoReplica(ServerId),
    #[error("source {0} is not responding or is not running the group")]
    NotRunning(ServerId),
    #[error("the state machine on source {0} has failed; choose a server with the correct state")]
    StateMachineFailed(ServerId),
    #[error("the group would have no majority during the rebuild; start its other servers first")]
    NoMajority,
    #[error("it is the group's only voter; promote the read replica first")]
    SoleVoter,
    #[error("it is the group's only voter, and commands keep arriving; stop the group's clients and retry")]
    NotIdle,
    #[error("the group has no leader or cannot transfer leadership; check its other voter")]
    CannotStepDown,
    #[error("{0} has not caught up with this replica; retry when it has")]
    SourceBehind(ServerId),
}

impl RebuildError {
    const fn cause(&self) -> RejectionCause {
        match self {
            Self::NotRunning(_)
            | Self::NoMajority
            | Self::CannotStepDown
            | Self::SourceBehind(_)
            | Self::NotIdle => RejectionCause::Unhealthy,
            Self::NoReplica(_) | Self::StateMachineFailed(_) | Self::SoleVoter => RejectionCause::NotPossible,
        }
    }
}

pub(crate) struct Rebuilder {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    runtime: Arc<Runtime>,
    peers: Arc<Peers>,
    verifier: Arc<Verifier>,
    conditions: Conditions,
}

impl Rebuilder {
    pub(crate) fn new(services: &Services, verifier: &Arc<Verifier>) -> Self {
        let Services { metadata, replicas, runtime, peers, conditions, .. } = services.clone();
        Self { metadata, replicas, runtime, peers, verifier: Arc::clone(verifier), conditions }
    }

    /// Asks `server` to rebuild its replica of `group` from the replica on server `from`.
    pub(crate) fn rebuild(
        &self,
        id: u64,
        group: GroupId,
        server: ServerId,
        from: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        if server == from {
            return rejected(
                RejectionCause::NotPossible,
                format!("{server} cannot be rebuilt from itself; choose a server with the correct state"),
            );
        }
        if server == self.metadata.server {
            return self.rebuild_replica(group, from, blocked_on);
        }
        let request = rpc::Execute(id, AdminCommand::Rebuild { group, server, from });
        let mut answered = Instant::now();
        self.metadata.retry(OPERATION_TIMEOUT, |_| {
            match block_on(self.peers.call(server, request.clone(), PROBE_TIMEOUT)) {
                Ok(()) => return Some(Ok(())),
                Err(RpcError::Server(ErrorResponse::OperationRejected(cause, message))) => {
                    return Some(rejected(cause, message));
                }
                Err(RpcError::Server(ErrorResponse::Unknown)) => return Some(Err(AdminError::Aborted)),
                Err(RpcError::Server(ErrorResponse::InProgress(text))) => {
                    blocked_on.set(text);
                    answered = Instant::now();
                }
                Err(_) => {}
            }
            (answered.elapsed() >= RESPONSE_TIMEOUT).then(|| {
                rejected(
                    RejectionCause::Unhealthy,
                    format!(
                        "{server} is not responding or knows no leader; make sure that it is running, then \
                         retry"
                    ),
                )
            })
        })
    }

    /// Replaces the state of the local replica of `group` with a copy from server `from`.
    fn rebuild_replica(
        &self,
        group: GroupId,
        from: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        let server = self.metadata.server;
        let what = self.metadata.describe(group);
        let rejection = |cause, reason: &str| {
            let message = format!("the replica of {what} on {server} was not rebuilt: {reason}");
            AdminError::Rejected { cause, message }
        };
        let failed = |reason: &str| rejection(RejectionCause::NotPossible, reason);
        let replica = if group == GroupId::METADATA { None } else { self.replicas.running(group) };
        let replica = replica.ok_or_else(|| failed("the replica is not running"))?;
        self.prepare(&replica, from).map_err(|error| rejection(error.cause(), &error.to_string()))?;
        blocked_on.set(format!("{server} is receiving the state from {from}"));
        let not_running = || failed("the replica is not running or failed to restart; see the server's log");
        let suspended = self.replicas.suspend(group).ok_or_else(not_running)?;
        self.replace_state(&suspended, &replica, from).map_err(|error| failed(&error.to_string()))?;
        drop(suspended);
        let replica = self.replicas.get(group).ok_or_else(not_running)?;
        info!(self.conditions.logger(), # "resolved", "the replica of {what} on this server was rebuilt from {from}");
        // Trigger a comparison, because servers keep reporting the divergence until one shows that it is
        // resolved.
        block_on(timeout(RESPONSE_TIMEOUT, replica.read_barrier()));
        let _index = block_on(self.verifier.add_digest_entry(group));
        Ok(())
    }

    /// Checks the source, and establishes the [precondition](self).
    fn prepare(&self, replica: &Replica, from: ServerId) -> Result<(), RebuildError> {
        let membership = replica.node.status().core.membership;
        if !membership.members().any(|node| ServerId::of(node) == from) {
            return Err(RebuildError::NoReplica(from));
        }
        let request = rpc::GetReplicaStatus(replica.group);
        let running =
            block_on(self.peers.call_all(membership.members().map(ServerId::of), request, PROBE_TIMEOUT));
        let status = running.get(&from).ok_or(RebuildError::NotRunning(from))?;
        if status.failure.is_some() {
            return Err(RebuildError::StateMachineFailed(from));
        }
        let is_running = |node| node != replica.id() && running.contains_key(&ServerId::of(node));
        if membership.voters.is_quorum(is_running) {
            return Ok(());
        }
        // The group would be unavailable during the rebuild. Allow that only for a group with two voters, which
        // cannot avoid it.
        if membership.voters.nodes().count() > 2 {
            return Err(RebuildError::NoMajority);
        }
        let Some(successor) = membership.voters.nodes().find(|voter| *voter != replica.id()) else {
            return self.prepare_sole_voter(replica, from);
        };
        let commit = step_down(replica, successor)?;
        self.wait_for_source(replica, from, commit)
    }

    fn prepare_sole_voter(&self, replica: &Replica, from: ServerId) -> Result<(), RebuildError> {
        // A single-replica group needs no further voter, so a promotion would delete the source's replica.
        let metadata = self.metadata.snapshot();
        if !metadata.groups.group(replica.group).is_some_and(Placement::is_single_replica) {
            return Err(RebuildError::SoleVoter);
        }
        let applied = replica.node.last_applied();
        thread::sleep(CHECK_INTERVAL);
        self.wait_for_source(replica, from, applied)?;
        if replica.node.last_applied() > applied {
            return Err(RebuildError::NotIdle);
        }
        Ok(())
    }

    /// Waits until the server `from` knows that the log is committed up to `commit`.
    fn wait_for_source(
        &self,
        replica: &Replica,
        from: ServerId,
        commit: LogIndex,
    ) -> Result<(), RebuildError> {
        let caught_up = retry(replica, CATCH_UP_TIMEOUT, |_| {
            let status =
                block_on(self.peers.call(from, rpc::GetReplicaStatus(replica.group), PROBE_TIMEOUT)).ok()?;
            if status.committed >= commit { Some(Ok(())) } else { None }
        });
        caught_up.map_err(|_| RebuildError::SourceBehind(from))
    }

    /// Installs the state from server `from` as the snapshot of a stopped replica.
    fn replace_state(&self, suspended: &Suspended<'_>, stopped: &Replica, from: ServerId) -> io::Result<()> {
        let group = stopped.group;
        let log = self.runtime.log().ok_or(io::ErrorKind::Interrupted)?;
        let reader = log.reader(group).map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
        // The copy must be at least as recent as the replica's state, so that the applied index does not
        // regress.
        let at_least = stopped.node.last_applied().0.max(reader.summary().snapshot);
        let copy = self
            .peers
            .connection_to(from)
            .and_then(|source| state_copy::fetch(&source, group, at_least, true));
        let Export { last, membership, write, .. } =
            copy.map_err(|error| io::Error::other(format!("cannot fetch the state from {from}: {error}")))?;
        log.replace_snapshot(&reader, last, membership, write, Vec::new()).map_err(io::Error::other)?;
        // Discard the on-disk state machine, which would be used instead of the snapshot if it is at least as
        // recent. If the server crashes before this point, the rebuild fails and the next comparison reports
        // the divergence again.
        suspended.discard_state(stopped.id())
    }
}

/// Makes `replica` a follower, so that it commits no further entries on its own. Returns its commit index.
fn step_down(replica: &Replica, successor: NodeId) -> Result<LogIndex, RebuildError> {
    let node = &replica.node;
    let commit = retry(replica, CATCH_UP_TIMEOUT, |rest| {
        let core = node.status().core;
        if core.leader? != core.id {
            // The status may be a tick old, and the replica may have applied later entries since.
            return Some(Ok(core.hard_state.commit.max(node.last_applied())));
        }
        // The next iteration checks whether the transfer succeeded.
        block_on(timeout(rest, node.transfer_leader(successor)));
        None
    });
    commit.map_err(|_| RebuildError::CannotStepDown)
}
