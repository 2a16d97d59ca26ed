//! Rebuilds a replica whose state is wrong from a replica that the operator has chosen.
//!
//! The server with the wrong replica stops it, stores a copy of the right state as its snapshot, as a
//! [repair](crate::repair) does, and starts it again. The log and the membership stay as they are. If the
//! copy fails, the replica starts from its own snapshot and log.
//!
//! **Precondition: without the stopped replica, the source can still learn of every commit that this has applied.**
//! The copy must not be older than the state that it replaces. This holds by itself if the other voters are a
//! majority. Otherwise the replica first stops committing, and waits until the source has its commit index.
//!
//! The entries that have caused the difference could cause another one if they were applied again. So the
//! source of the copy also makes a snapshot, and both discard these entries.

use std::{io, sync::Arc, time::Duration};

use slog::info;

use super::state_copy;
use crate::{
    admin::{AdminError, BlockedOn, RejectionCause, rejected, rpc},
    cluster::{MetadataStore, OPERATION_TIMEOUT, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, Verifier, retry},
    consensus::LogIndex,
    env::Instant,
    group::GroupId,
    health::Conditions,
    log::{internals::LogRepair as _, internals::ReaderRepair as _},
    metadata::ServerId,
    node::{Export, internals::HandleExt as _},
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
    StateMachineFailed(ServerId),
    #[error("the group would have no majority meanwhile: start its other servers first")]
    NoMajority,
    #[error("the group has no leader, or this replica does not apply its log")]
    Behind,
    #[error("the group has no leader, or cannot transfer its leadership; check its other voter")]
    CannotStepDown,
    #[error("{0} has not caught up with this replica; retry when it has")]
    SourceBehind(ServerId),
    #[error("it cannot make a snapshot: see its log")]
    NoSnapshot,
}

impl RebuildError {
    const fn cause(&self) -> RejectionCause {
        match self {
            Self::NotRunning(_)
            | Self::NoMajority
            | Self::Behind
            | Self::CannotStepDown
            | Self::SourceBehind(_) => RejectionCause::Unhealthy,
            Self::NoReplica(_) | Self::StateMachineFailed(_) | Self::NoSnapshot => {
                RejectionCause::NotPossible
            }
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
            return rejected(
                RejectionCause::NotPossible,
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
                Ok(Response::OperationRejected(cause, message)) => return Some(rejected(cause, message)),
                Ok(Response::Unknown) => return Some(Err(AdminError::Aborted)),
                Ok(Response::InProgress(text)) => {
                    blocked_on.set(text);
                    answered = Instant::now();
                }
                _ => {}
            }
            (answered.elapsed() >= RESPONSE_TIMEOUT).then(|| {
                rejected(
                    RejectionCause::Unhealthy,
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
        let rejection = |cause, reason: &str| {
            let message = format!("the replica of {what} on {server} was not rebuilt: {reason}");
            AdminError::Rejected { cause, message }
        };
        let failed = |reason: &str| rejection(RejectionCause::NotPossible, reason);
        let replica = if group == GroupId::METADATA { None } else { self.replicas.running(group) };
        let replica = replica.ok_or_else(|| failed("it does not run there"))?;
        self.prepare(&replica, from).map_err(|error| rejection(error.cause(), &error.to_string()))?;
        blocked_on.set(format!("{server} receives the state of {from}"));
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
        // Only a group with one or two voters cannot avoid being unavailable during a rebuild.
        if membership.voters.nodes().count() > 2 {
            return Err(RebuildError::NoMajority);
        }
        let prepared =
            stop_committing(replica).and_then(|commit| self.wait_for_source(replica, from, commit));
        if prepared.is_err() {
            let _resumed = replica.node.pause_commands(Duration::ZERO);
        }
        prepared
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

/// Makes sure that `replica` commits nothing by itself any more, and returns its commit index. A leader becomes a
/// follower. A sole voter cannot, so it pauses commands instead. Commands that a learner forwards bypass that
/// pause, and can still make the copy fail (`docs/guide/limits.md`).
fn stop_committing(replica: &Replica) -> Result<LogIndex, RebuildError> {
    let node = &replica.node;
    let commit = retry(replica, CATCH_UP_TIMEOUT, |rest| {
        let core = node.status().core;
        if core.leader? != core.id {
            return Some(Ok(core.hard_state.commit));
        }
        let Some(successor) = core.membership.voters.nodes().find(|voter| *voter != core.id) else {
            // The pause must also outlast the wait for the source.
            return block_on(timeout(rest, node.pause_commands(2 * CATCH_UP_TIMEOUT)))?.applied().map(Ok);
        };
        // The next attempt checks who leads.
        block_on(timeout(rest, node.transfer_leader(successor)));
        None
    });
    commit.map_err(|_| RebuildError::CannotStepDown)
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
