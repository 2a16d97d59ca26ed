//! Runs the [repair](crate::repair) of a server's log.
//!
//! The metadata and the main group are repaired by the thread that starts the server, which needs them. After
//! that, a thread of its own scrubs the log, and repairs whatever is damaged.

mod peers;
mod rebuild;
mod source;
mod state_copy;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

pub(crate) use self::{peers::RemotePeers, rebuild::Rebuilder, source::RepairSource};
use super::{CHECK_INTERVAL, MetadataStore, PROBE_TIMEOUT, Peers, Workers};
use crate::{
    consensus::{LogIndex, NodeId, StorageError},
    env::Instant,
    group::GroupId,
    health::{Conditions, Kind},
    log::{DiskLog, internals::LogRepair as _},
    metadata::ServerId,
    node::internals::HandleExt as _,
    protocol::{Batch, GroupRequest},
    repair::{RepairState, Repairer, Scrubber},
    replica::{Replica, Replicas},
    sessions::SessionCommand,
    task::{block_on, timeout},
};

/// The time between two steps of the scrubber, after which the thread also looks for new damage.
const INTERVAL: Duration = Duration::from_millis(200);

/// The number of groups that one request asks about.
const GROUPS_PER_ROUND: usize = 256;

/// A leader is restarted if it has been held up for this time by a damaged entry that only a restart can
/// repair.
const STUCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Scrubs and repairs the log of a running server.
pub(crate) struct Repairs {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    conditions: Conditions,
    repairer: Repairer,
    /// The addresses that the program has given.
    seeds: Vec<String>,
    /// The groups that are damaged, and since when.
    corrupt: BTreeMap<GroupId, Instant>,
    /// The groups whose nodes were asked for a snapshot.
    snapshotting: BTreeSet<GroupId>,
    next_round: Instant,
}

impl Repairs {
    pub(crate) fn new(
        metadata: &Arc<MetadataStore>,
        replicas: &Arc<Replicas>,
        peers: &Arc<Peers>,
        conditions: &Conditions,
        repairer: Repairer,
        seeds: Vec<String>,
    ) -> Self {
        Self {
            metadata: Arc::clone(metadata),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            conditions: conditions.clone(),
            repairer,
            seeds,
            corrupt: BTreeMap::new(),
            snapshotting: BTreeSet::new(),
            next_round: Instant::now(),
        }
    }

    /// Starts the thread that scrubs and repairs the log. Close the connections before you stop it.
    pub(crate) fn start(mut self, threads: &mut Workers, mut scrubber: Scrubber) -> io::Result<()> {
        threads.repeat("quorate-repair", Duration::ZERO, move || {
            let Some(log) = self.replicas.log() else { return INTERVAL };
            self.repairer.metrics.scrubbed_bytes.inc_by(scrubber.step(&log));
            if self.run(&log) { Duration::ZERO } else { INTERVAL }
        })
    }

    /// Runs a round for all damaged groups, if one is due. Returns whether the next one should follow at
    /// once.
    fn run(&mut self, log: &DiskLog) -> bool {
        // A log that has failed says so itself.
        let Ok(mut groups) = log.corrupt_groups() else { return false };
        let now = Instant::now();
        if groups.iter().all(|group| self.corrupt.contains_key(group)) && now < self.next_round {
            return false;
        }
        for group in &groups {
            self.corrupt.entry(*group).or_insert(now);
        }
        // This includes the groups that are no longer damaged, because a snapshot has replaced their entries.
        groups = self.corrupt.keys().copied().collect();
        let mut waiting = Vec::new();
        let mut is_underway = false;
        for groups in groups.chunks(GROUPS_PER_ROUND) {
            let peers = RemotePeers::new(&self.peers.pool, &self.metadata, &self.seeds);
            for (group, progress) in self.repairer.round(log, groups, &peers) {
                match progress {
                    RepairState::Repaired => self.finish(group),
                    RepairState::Underway => is_underway = true,
                    RepairState::Waiting(reason) => waiting.push((group, reason)),
                    RepairState::NeedsSnapshot { index, in_other_state } => {
                        waiting.push((group, self.request_snapshot(group, index, in_other_state)));
                    }
                }
            }
        }
        self.next_round =
            Instant::now() + if is_underway || waiting.is_empty() { Duration::ZERO } else { CHECK_INTERVAL };
        self.report(&waiting);
        is_underway
    }

    fn finish(&mut self, group: GroupId) {
        self.corrupt.remove(&group);
        if self.snapshotting.remove(&group) {
            self.repairer.metrics.snapshots_repaired.inc_by(1);
            self.repairer.record(group, "a new snapshot has replaced them");
        }
        // The reconciler starts the replica.
        self.metadata.mark_changed(group);
    }

    /// Has the running node replace the damaged data with a snapshot of its own state, or stops it if it
    /// cannot. Returns what it waits for.
    fn request_snapshot(
        &mut self,
        group: GroupId,
        index: LogIndex,
        in_other_state: Option<(NodeId, u64)>,
    ) -> String {
        let Some(replica) = self.replicas.running(group) else {
            return "its replica is starting or stopping".to_owned();
        };
        if replica.node.last_applied() >= index {
            self.snapshotting.insert(group);
            // The next round sees whether the damage is gone.
            drop(replica.node.discard_log(index));
            return "it is making a snapshot to replace them".to_owned();
        }
        // The leader sends no snapshot, because this log matches its own.
        if let Some((from, _)) = in_other_state.filter(|(_, least)| replica.node.last_applied().0 < *least) {
            self.stop_for_repair(&replica, index);
            return format!("it is fetching the state of {from}, which contains them");
        }
        let status = replica.node.status().core;
        // No follower can get this entry, so nothing is committed any more. A replica that is not running can
        // discard it.
        let blocks_commit = replica.leads() && index > status.hard_state.commit;
        if index > status.last_index {
            self.propose_noop(&replica);
        } else if blocks_commit && self.corrupt[&group].elapsed() >= STUCK_TIMEOUT {
            self.stop_for_repair(&replica, index);
        }
        format!(
            "no other server that answers has them, and a snapshot must wait until entry {index} is applied"
        )
    }

    /// Stops a replica whose damage can only be repaired while it does not run. It does not start again
    /// before that.
    fn stop_for_repair(&self, replica: &Replica, index: LogIndex) {
        if replica.group == GroupId::METADATA {
            let reason =
                format!("entry {index} of the metadata is damaged; start this server again to repair it");
            replica.node.fail(StorageError::from(io::Error::new(io::ErrorKind::InvalidData, reason)).into());
        } else {
            self.replicas.restart(replica.group);
        }
    }

    /// Asks the leader to add an entry without any effect, because the log of an idle group does not grow by
    /// itself.
    fn propose_noop(&self, replica: &Replica) {
        let command = SessionCommand::AdvanceTime.encode();
        match replica.node.status().core.leader {
            Some(leader) if leader != replica.id() => {
                let request = GroupRequest::Propose(Batch(vec![command])).to(replica.group);
                let _response = block_on(self.peers.send(ServerId::of(leader), request, PROBE_TIMEOUT));
            }
            // Without a leader, this wakes a replica that is quiesced.
            _ => drop(block_on(timeout(PROBE_TIMEOUT, replica.submit(command)))),
        }
    }

    fn report(&self, waiting: &[(GroupId, String)]) {
        self.repairer.metrics.corrupt_groups.store(self.corrupt.len() as u64, Ordering::Relaxed);
        let message = waiting.split_first().map(|((group, reason), others)| {
            let more = if others.is_empty() {
                String::new()
            } else {
                format!(" and of {} more groups", others.len())
            };
            format!(
                "the data of {}{more} on this server are damaged: {reason}",
                self.metadata.describe(*group)
            )
        });
        self.conditions.set(Kind::DataCorrupt, message);
    }
}
