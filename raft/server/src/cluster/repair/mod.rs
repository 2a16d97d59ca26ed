//! Replaces corrupt entries and snapshots with the copies on other servers.
//!
//! 1. The [log](crate::log) records the index and term of each entry that a read finds corrupt. The [`scrubber`] reads
//!    everything periodically, to find corruption while other copies are intact.
//! 2. The [`RepairController`] in this file runs the scrubber on the repair thread, and gives the corrupt groups to
//!    the [`repairer`], which fetches a summary of each peer's log ([`peers`] asks, [`source`] answers).
//! 3. [`plan`] chooses a step from the summaries. It prefers a peer's entry with the same index and term, which is
//!    identical (§5.3). Without one, a snapshot can replace the entry. A stopped replica can also discard it, if a
//!    later leader or a majority of the [`voters`] lacks it, or if every copy is torn. Failing all that, the repair
//!    waits and raises `data_corrupt`.
//! 4. The repairer writes the copy to the log, and counts it in the [`metrics`]. A snapshot travels as a
//!    [`state_copy`].
//!
//! A running replica continues meanwhile, because its log's indexes and terms are in memory. It is stopped only if it
//! needs a peer's snapshot, or must discard the entry. A replica with a corrupt log does not start, so it neither votes
//! nor acknowledges anything. `server/repair.rs` therefore repairs the metadata and main groups during startup.
//!
//! A lost database counts as a corrupt snapshot. [`rebuild`] replaces a [diverged](super::divergence) state in the same
//! way, when an operator asks for it.

mod metrics;
mod peers;
mod plan;
mod rebuild;
mod repairer;
mod scrubber;
mod source;
mod state_copy;
#[cfg(test)]
mod tests;
mod voters;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

pub(crate) use self::{
    peers::RemotePeers,
    rebuild::Rebuilder,
    repairer::{RepairState, Repairer},
    scrubber::Scrubber,
    source::RepairSource,
};
use crate::{
    consensus::{LogIndex, NodeId, StorageError},
    env::Instant,
    group::GroupId,
    health::{Conditions, Kind},
    log::{DiskLog, internals::LogRepair as _},
    metadata::ServerId,
    node::internals::HandleExt as _,
    protocol::rpc,
    replica::{Replica, Replicas, Runtime},
    services::{CHECK_INTERVAL, MetadataStore, PROBE_TIMEOUT, Peers, Services, Workers},
    sessions::SessionCommand,
    task::{block_on, timeout},
};

/// Interval between scrubber steps. After each step, the thread also checks for new corruption.
const INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of groups per summary request.
const GROUPS_PER_ROUND: usize = 256;

/// A leader is restarted after being blocked this long by a corrupt entry that only a restart can repair.
const STUCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Scrubs and repairs the log of a running server.
pub(crate) struct RepairController {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    runtime: Arc<Runtime>,
    peers: Arc<Peers>,
    conditions: Conditions,
    repairer: Repairer,
    /// Seed addresses configured by the application.
    seeds: Vec<String>,
    /// Groups with corrupt data, and when the corruption was detected.
    corrupt: BTreeMap<GroupId, Instant>,
    /// The groups whose nodes were asked for a snapshot.
    snapshotting: BTreeSet<GroupId>,
    next_round: Instant,
}

impl RepairController {
    pub(crate) fn new(services: &Services, repairer: Repairer, seeds: Vec<String>) -> Self {
        let Services { metadata, replicas, runtime, peers, conditions, .. } = services.clone();
        Self {
            metadata,
            replicas,
            runtime,
            peers,
            conditions,
            repairer,
            seeds,
            corrupt: BTreeMap::new(),
            snapshotting: BTreeSet::new(),
            next_round: Instant::now(),
        }
    }

    /// Starts the thread that scrubs and repairs the log. Close the peer connections before stopping the
    /// thread, to interrupt any download.
    pub(crate) fn start(mut self, threads: &mut Workers, mut scrubber: Scrubber) -> io::Result<()> {
        threads.repeat("quorate-repair", Duration::ZERO, move || {
            let Some(log) = self.runtime.log() else { return INTERVAL };
            self.repairer.metrics.scrubbed_bytes.inc_by(scrubber.step(&log));
            if self.run(&log) { Duration::ZERO } else { INTERVAL }
        })
    }

    /// Runs a repair round for all corrupt groups, if one is due. Returns whether the next round should
    /// follow immediately.
    fn run(&mut self, log: &DiskLog) -> bool {
        // A failed log reports its own error.
        let Ok(mut groups) = log.corrupt_groups() else { return false };
        let now = Instant::now();
        if groups.iter().all(|group| self.corrupt.contains_key(group)) && now < self.next_round {
            return false;
        }
        for group in &groups {
            self.corrupt.entry(*group).or_insert(now);
        }
        // Include groups that are no longer corrupt because a snapshot replaced their entries.
        groups = self.corrupt.keys().copied().collect();
        let mut waiting = Vec::new();
        let mut is_in_progress = false;
        for groups in groups.chunks(GROUPS_PER_ROUND) {
            let peers = RemotePeers::new(&self.peers.pool, &self.metadata, &self.seeds);
            for (group, progress) in self.repairer.round(log, groups, &peers) {
                match progress {
                    RepairState::Repaired => self.finish(group),
                    RepairState::InProgress => is_in_progress = true,
                    RepairState::Waiting(reason) => waiting.push((group, reason)),
                    RepairState::NeedsSnapshot { index, in_other_state } => {
                        waiting.push((group, self.request_snapshot(group, index, in_other_state)));
                    }
                }
            }
        }
        self.next_round = Instant::now()
            + if is_in_progress || waiting.is_empty() { Duration::ZERO } else { CHECK_INTERVAL };
        self.report(&waiting);
        is_in_progress
    }

    fn finish(&mut self, group: GroupId) {
        self.corrupt.remove(&group);
        if self.snapshotting.remove(&group) {
            self.repairer.metrics.snapshots_repaired.inc_by(1);
            self.repairer.record(group, "it was replaced by a new snapshot");
        }
        // Notify the reconciler, which starts the replica if it is not running.
        self.metadata.mark_changed(group);
    }

    /// Asks the running node to replace the corrupt data with a snapshot of its own state, or stops the node
    /// if it cannot. Returns what the repair is waiting for.
    fn request_snapshot(
        &mut self,
        group: GroupId,
        index: LogIndex,
        in_other_state: Option<(NodeId, u64)>,
    ) -> String {
        let Some(replica) = self.replicas.running(group) else {
            return "the replica is starting or stopping".to_owned();
        };
        if replica.node.last_applied() >= index {
            self.snapshotting.insert(group);
            // The next round checks whether the corruption is gone.
            drop(replica.node.discard_log(index));
            return "taking a snapshot to replace it".to_owned();
        }
        // This replica cannot apply the corrupt entry, and the leader will not send a snapshot, because the
        // two logs match. Stop the replica, so that the repair can fetch a peer's state.
        if let Some((from, _)) =
            in_other_state.filter(|(_, min_index)| replica.node.last_applied().0 < *min_index)
        {
            self.stop_for_repair(&replica, index);
            return format!("fetching a snapshot from {from} to replace it");
        }
        let status = replica.node.status().core;
        // A leader cannot replicate a corrupt entry, so an uncommitted one blocks all further commits. The
        // entry can be discarded only once the replica is stopped.
        let blocks_commit = replica.leads() && index > status.hard_state.commit;
        if index > status.last_index {
            self.propose_noop(&replica);
        } else if blocks_commit && self.corrupt[&group].elapsed() >= STUCK_TIMEOUT {
            self.stop_for_repair(&replica, index);
        }
        format!("no reachable server has a copy, and a snapshot must wait until entry {index} is applied")
    }

    /// Stops a replica whose corruption can only be repaired offline. It stays stopped until it is repaired.
    fn stop_for_repair(&self, replica: &Replica, index: LogIndex) {
        if replica.group == GroupId::METADATA {
            let reason =
                format!("entry {index} of the metadata log is corrupt and can only be repaired at startup");
            replica.node.fail(StorageError::from(io::Error::new(io::ErrorKind::InvalidData, reason)).into());
        } else {
            // The replica does not start again while its log is corrupt.
            self.replicas.restart(replica.group);
        }
    }

    /// Asks the leader to append an entry that only advances the log time. A replacement snapshot needs a newer
    /// entry, and an idle group's log does not grow otherwise.
    fn propose_noop(&self, replica: &Replica) {
        let command = SessionCommand::AdvanceTime.encode();
        match replica.node.status().core.leader {
            Some(leader) if leader != replica.id() => {
                let request = rpc::Propose(replica.group, vec![command]);
                let _response = block_on(self.peers.call(ServerId::of(leader), request, PROBE_TIMEOUT));
            }
            // Submit locally if this replica is the leader or knows none. In the latter case, this wakes a
            // quiesced replica.
            _ => drop(block_on(timeout(PROBE_TIMEOUT, replica.submit(command)))),
        }
    }

    fn report(&self, waiting: &[(GroupId, String)]) {
        self.repairer.metrics.corrupt_groups.store(self.corrupt.len() as u64, Ordering::Relaxed);
        let message = waiting.split_first().map(|((group, reason), others)| {
            let more =
                if others.is_empty() { String::new() } else { format!(" and {} more groups", others.len()) };
            format!(
                "the data of {}{more} on this server is corrupt: {reason}",
                self.metadata.describe(*group)
            )
        });
        self.conditions.set(Kind::DataCorrupt, message);
    }
}
