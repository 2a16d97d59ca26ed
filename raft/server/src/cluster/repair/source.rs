//! Serves repair data to other servers. These functions read from disk, so they may block.

use std::{
    io::{self, Write},
    sync::Arc,
};

use bytes::Bytes;

use super::state_copy;
use crate::{
    admin::AdminError,
    backup::export_of,
    consensus::{LogIndex, Snapshot, Storage as _, StorageError, wire},
    group::GroupId,
    log::{DiskLog, internals::LogRepair as _},
    node::{
        Consistency, Export, Outcome, RejectionReason,
        internals::{HandleExt as _, checkpoint_index},
    },
    protocol::{LogSummaries, ReplicaSummary},
    replica::{MetadataCache, Replica, Replicas, Runtime},
    services::{CATCH_UP_TIMEOUT, COPY_TIMEOUT, OPERATION_TIMEOUT, retry},
    task::{block_on, timeout},
};

/// Size limit in bytes for the entries in one response. The first entry may exceed it.
const RESPONSE_BYTES: usize = 256 << 10;

/// Serves local data for repairs, even while this server is still starting.
#[derive(Clone)]
pub(crate) struct RepairSource {
    metadata: Arc<MetadataCache>,
    replicas: Arc<Replicas>,
    /// Not the log itself. Only the thread that reads the log may acquire it, because dropping the last
    /// reference closes the log.
    runtime: Arc<Runtime>,
}

impl RepairSource {
    pub(crate) fn new(
        metadata: &Arc<MetadataCache>,
        replicas: &Arc<Replicas>,
        runtime: &Arc<Runtime>,
    ) -> Self {
        Self { metadata: Arc::clone(metadata), replicas: Arc::clone(replicas), runtime: Arc::clone(runtime) }
    }

    fn log(&self) -> io::Result<DiskLog> {
        self.runtime.log().ok_or_else(|| io::Error::other("the server is stopping"))
    }

    pub(crate) fn summaries(&self, groups: &[GroupId]) -> Result<LogSummaries, StorageError> {
        let replicas = groups.iter().map(|group| self.summary(*group)).collect::<Result<Vec<_>, _>>()?;
        let metadata = &self.metadata;
        let lost = metadata.snapshot().members.matching(|member| member.is_lost).collect();
        Ok((metadata.server, replicas, lost))
    }

    fn summary(&self, group: GroupId) -> Result<Option<ReplicaSummary>, StorageError> {
        let replica = self.replicas.running(group);
        let leader = replica.as_ref().filter(|replica| replica.leads());
        let leads_in = leader.map(|leader| leader.node.status().core.hard_state.term.0);
        let applied = replica
            .filter(|replica| replica.failed_at().is_none())
            .map(|replica| replica.node.last_applied());
        let state = applied
            .max(self.stored_snapshot(group).map(|snapshot| snapshot.last.index))
            .unwrap_or_default()
            .0;
        Ok(self.log()?.summary(group)?.map(|log| ReplicaSummary { log, state, leads_in }))
    }

    pub(crate) fn entries(
        &self,
        group: GroupId,
        first: u64,
        last: u64,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let reader = match self.log()?.reader(group)? {
            Some(reader) if first <= last => reader,
            _ => return Err(StorageError::Unavailable(LogIndex(first))),
        };
        let entries = reader.entries(LogIndex(first), LogIndex(last), RESPONSE_BYTES.min(max_bytes / 2))?;
        Ok(entries.iter().map(wire::encode_entry).collect())
    }

    /// Writes a state that covers the log up to `min_index`: the stored snapshot if possible, or else the running
    /// replica's state. If `is_chosen` is set, the replica is the source of a rebuild, so its running state
    /// is always used, and is persisted first.
    pub(crate) fn write_state(
        &self,
        group: GroupId,
        min_index: u64,
        is_chosen: bool,
        output: &mut dyn Write,
    ) -> io::Result<()> {
        if is_chosen {
            let replica = self
                .replicas
                .running(group)
                .ok_or_else(|| io::Error::other("the source replica is not running"))?;
            store_state(&replica, LogIndex(min_index))?;
        }
        let stored = self.stored_snapshot(group);
        let replica = self.replicas.running(group);

        let export = if let Some(stored) =
            stored.filter(|stored| stored.last.index.0 >= min_index && !is_chosen)
        {
            export_of(stored)
        } else {
            copy_state(
                &*replica.ok_or_else(|| io::Error::other("the requested state is no longer available"))?,
            )?
        };
        state_copy::write(export, output)
    }

    /// Returns the current snapshot, unless it is corrupt or only a checkpoint marker.
    fn stored_snapshot(&self, group: GroupId) -> Option<Snapshot> {
        let snapshot = self.log().ok()?.reader(group).ok()??.snapshot().ok()??;
        matches!(checkpoint_index(&snapshot), Ok(None)).then_some(snapshot)
    }
}

fn copy_state(replica: &Replica) -> io::Result<Export> {
    let outcome = retry(replica, COPY_TIMEOUT, |rest| {
        let outcome = block_on(timeout(rest, replica.node.export(Consistency::Local)))?;
        let is_slow = matches!(&outcome, Outcome::Rejected(it) if it.reason == RejectionReason::ReadTimeout);
        if is_slow { None } else { Some(Ok(outcome)) }
    });
    let outcome =
        outcome.map_err(|_| io::Error::other("the source's state machine is hung or slow; retry later"))?;
    outcome.into_result().map_err(io::Error::other)
}

/// Waits until the source replica has applied `at_least`, then persists its state. Without this snapshot, the
/// replica would replay its log after a restart, possibly with a different result.
fn store_state(replica: &Replica, at_least: LogIndex) -> io::Result<()> {
    let node = &replica.node;
    // Each request waits for its result, and is retried only if a busy or slow node rejects it.
    if node.last_applied() < at_least {
        let caught_up = retry(replica, CATCH_UP_TIMEOUT, |rest| {
            block_on(timeout(rest, replica.barrier_at(at_least)))?.applied().map(Ok)
        });
        caught_up.map_err(|_| {
            io::Error::other("the group has no leader, or the source replica is not applying its log")
        })?;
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
    stored.map_err(|_| io::Error::other("the source replica cannot take a snapshot; see its server's log"))
}
