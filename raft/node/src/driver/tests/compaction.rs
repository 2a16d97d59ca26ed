//! Tests for snapshots and for events that race with them.

use super::*;
use crate::consensus::{ProgressState, Snapshot, SnapshotStatus};

/// Options with which a snapshot is due after a few commands, and the log is compacted even if a follower
/// still needs it.
pub(super) fn short_log() -> Options {
    Options { compact_after_bytes: 100, catch_up_log_bytes: 0, ..options() }
}

impl Cluster {
    pub(super) fn propose_many(&mut self, id: usize) {
        (0..10).for_each(|_| self.propose(id, "x").on_done(drop));
        self.settle();
    }

    /// Takes a snapshot on a node if one is due, and returns its last index.
    pub(super) fn make_snapshot(&mut self, id: usize) -> Option<LogIndex> {
        if !self.nodes[id - 1].make_snapshot() {
            return None;
        }
        let snapshot = self.storages[id - 1].snapshot().unwrap();
        snapshot.map(|snapshot| snapshot.last.index)
    }
}

/// A snapshot became due while another one was still being created. It was never created, and the log
/// kept growing.
/// <https://github.com/databendlabs/openraft/issues/1829>
#[test]
fn snapshot_due_during_another_is_taken_afterwards() {
    let mut cluster = Cluster::new(3, &short_log());
    cluster.propose_many(1);
    let first = cluster.node(1).take_snapshot_task().unwrap();
    cluster.propose_many(1);
    assert!(cluster.node(1).take_snapshot_task().is_none(), "one at a time");
    cluster.nodes[0].keep(first);
    // The second snapshot starts without any further command.
    cluster.tick(1);
    assert_eq!(cluster.make_snapshot(1), Some(LogIndex(21)));
}

#[test]
fn command_covered_by_snapshot_has_unknown_outcome() {
    let mut cluster = Cluster::new(3, &short_log());
    cluster.cut_off.insert(1);
    let mut below = cluster.propose(1, "lost");
    cluster.tick(25);
    let leader = (2..=3).find(|id| cluster.node(*id).status().core.role == StateRole::Leader).unwrap();
    cluster.propose_many(leader);
    assert!(cluster.make_snapshot(leader).is_some());
    assert_eq!(below.try_take(), None);
    cluster.cut_off.clear();
    cluster.tick(5);
    assert_eq!(cluster.node(1).context.counters.snapshots_restored, 1);
    assert_eq!(below.try_take(), Some(Outcome::Unknown(UnknownReason::CoveredBySnapshot)));
    assert_eq!(cluster.lines(1), cluster.lines(leader));
}

/// A command of about 100 bytes, so that a snapshot is not much smaller than the log that it replaces.
const LONG: &str =
    "a command of some length, such as a client might send, and then some words so that it is one hundred!";

fn is_snapshot(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::SnapshotRequest { .. })
}

impl Cluster {
    /// Applies `count` commands on node 1, taking each snapshot that becomes due. Meanwhile, time passes and
    /// the snapshot transfer to node 3 reports progress.
    fn write_during_snapshot_transfer(&mut self, count: u32) {
        for _ in 0..count {
            self.propose(1, LONG).on_done(drop);
            self.settle();
            self.make_snapshot(1);
            self.node(1).raw.report_snapshot(NodeId(3), SnapshotStatus::InProgress);
            self.tick(1);
        }
    }

    /// Returns a cluster in which node 1 is sending a snapshot to the lagging node 3, along with that
    /// snapshot. Node 1 then retains up to `catch_up_log_bytes` of its log for followers.
    fn with_snapshot_in_flight(catch_up_log_bytes: u64) -> (Self, Arc<Snapshot>) {
        let options = Options { compact_after_bytes: 1000, ..short_log() };
        let mut cluster = Self::new(3, &options);
        cluster.cut_off.insert(3);
        cluster.write_during_snapshot_transfer(100);
        cluster.node(1).context.options.catch_up_log_bytes = catch_up_log_bytes;
        cluster.cut_off.clear();
        cluster.is_lost = is_snapshot;
        cluster.tick(3);
        let status = cluster.node(1).status().core;
        let (_, progress) = status.progress.iter().find(|(node, _)| *node == NodeId(3)).unwrap();
        (cluster, Arc::clone(progress.snapshot.as_ref().unwrap()))
    }

    /// Returns the index of the last entry in the snapshot that is being sent to node 3.
    fn snapshot_in_flight(&mut self) -> Option<LogIndex> {
        let status = self.node(1).status().core;
        let (_, progress) = status.progress.iter().find(|(node, _)| *node == NodeId(3)).unwrap();
        matches!(progress.state, ProgressState::Snapshot).then(|| progress.covered())
    }

    /// Delivers the snapshot. From now on, no messages are lost.
    fn deliver(&mut self, snapshot: &Snapshot) {
        let (from, to, term) = (NodeId(1), NodeId(3), self.node(1).status().core.hard_state.term);
        let message = Message::SnapshotRequest { snapshot: Box::new(snapshot.clone()), size: None };
        self.is_lost = |_| false;
        self.node(3).receive(Envelope { from, to, term, message });
        self.node(1).raw.report_snapshot(to, SnapshotStatus::Finish);
        self.tick(5);
    }

    fn restored(&mut self) -> u64 {
        self.node(3).context.counters.snapshots_restored
    }
}

/// The leader keeps the entries after a snapshot while it is being sent. Otherwise the follower would need one snapshot
/// after another.
#[test]
fn follower_catches_up_from_the_log_after_a_slow_snapshot_transfer() {
    let (mut cluster, snapshot) = Cluster::with_snapshot_in_flight(u64::MAX);
    let made = cluster.node(1).context.counters.snapshots_created;
    // The transfer lasts more than ten election timeouts.
    cluster.write_during_snapshot_transfer(110);
    assert!(
        cluster.node(1).context.counters.snapshots_created > made + 5,
        "the leader takes newer snapshots during the transfer"
    );
    assert_eq!(
        cluster.snapshot_in_flight(),
        Some(snapshot.last.index),
        "newer snapshots do not replace the one in flight"
    );
    cluster.deliver(&snapshot);
    assert_eq!(cluster.lines(3), cluster.lines(1));
    assert_eq!(cluster.restored(), 1, "the entries after the snapshot are still in the log");
    // No follower needs these entries any more.
    cluster.write_during_snapshot_transfer(30);
    let first = cluster.storages[0].first_index().unwrap();
    assert!(first > LogIndex(200), "compaction should resume, but the log starts at {first}");
}

#[test]
fn failed_transfer_retransmits_same_snapshot() {
    let (mut cluster, snapshot) = Cluster::with_snapshot_in_flight(u64::MAX);
    cluster.write_during_snapshot_transfer(50);
    cluster.node(1).raw.report_snapshot(NodeId(3), SnapshotStatus::Failure);
    assert_eq!(cluster.snapshot_in_flight(), None);
    cluster.tick(3);
    let again = cluster.snapshot_in_flight();
    assert_eq!(again, Some(snapshot.last.index), "a newer snapshot would restart the transfer");
}

#[test]
fn too_slow_follower_does_not_block_compaction_and_gets_a_new_snapshot() {
    let (mut cluster, snapshot) = Cluster::with_snapshot_in_flight(5000);
    let last = snapshot.last.index;
    cluster.write_during_snapshot_transfer(100);
    let first = cluster.storages[0].first_index().unwrap();
    assert!(first > last.next(), "the log starts at {first}, the snapshot ends at {last}");
    assert_eq!(cluster.snapshot_in_flight(), Some(last), "a stale snapshot is better than none");
    cluster.deliver(&snapshot);
    assert_eq!(cluster.lines(3), cluster.lines(1));
    assert_eq!(cluster.restored(), 2);
}

/// Installing a snapshot took longer than the leader's timeout, or the leader had compacted its log
/// again in the meantime. The follower received one snapshot after another and never caught up.
/// <https://github.com/ClickHouse/NuRaft/issues/121>
/// <https://github.com/hashicorp/consul/issues/9609>
#[test]
fn slow_restore_under_steady_writes() {
    let mut cluster = Cluster::new(3, &short_log());
    cluster.cut_off.insert(3);
    cluster.propose_many(1);
    assert!(cluster.make_snapshot(1).is_some());
    cluster.cut_off.clear();
    cluster.stalled.insert(3);
    // Run for longer than both the leader's snapshot timeout and its log retention.
    let ticks = 20 * Config::new(NodeId(1)).election_ticks;
    let (mut snapshots_sent, mut cuts) = (0, 0);
    for _ in 0..ticks {
        cluster.propose(1, "x").on_done(drop);
        cluster.nodes.iter_mut().for_each(|node| node.driver.tick());
        let carried = cluster.settle();
        let is_snapshot = |message: &&Envelope| matches!(message.message, Message::SnapshotRequest { .. });
        snapshots_sent += carried.iter().filter(is_snapshot).count();
        cuts += usize::from(cluster.make_snapshot(1).is_some());
    }
    assert!(cuts > 10, "the log was compacted {cuts} times");
    assert_eq!((snapshots_sent, cluster.lines(3).len()), (1, 0), "n3 is still restoring the first snapshot");
    cluster.stalled.clear();
    cluster.settle();
    assert_eq!(cluster.lines(3), cluster.lines(1));
}

impl Cluster {
    /// Applies commands until node 1 compacts its log. Returns how many bytes its storage may then use for
    /// retained entries.
    fn retention_bytes(&mut self) -> u64 {
        let task = loop {
            self.propose(1, LONG).on_done(drop);
            self.settle();
            if let Some(task) = self.node(1).take_snapshot_task() {
                break task;
            }
        };
        let Member { driver, writer, .. } = &mut self.nodes[0];
        driver.make_snapshot(task);
        let jobs: Vec<_> = driver.take_write_jobs();
        let Some(&WriteJob::Compact { retention_bytes, .. }) = jobs.last() else { panic!("no compaction") };
        driver.report_written(writer.run(jobs).unwrap());
        retention_bytes
    }
}

#[test]
fn retention_applies_only_while_follower_catches_up() {
    const LIMIT: u64 = 1 << 20;
    let (mut receiving, _) = Cluster::with_snapshot_in_flight(LIMIT);
    assert_eq!(receiving.retention_bytes(), LIMIT);

    let options = Options { catch_up_log_bytes: LIMIT, ..short_log() };
    let mut cluster = Cluster::new(3, &options);
    assert_eq!(cluster.retention_bytes(), 0);
    cluster.cut_off.insert(3);
    assert_eq!(cluster.retention_bytes(), 0, "n3 lags only slightly");
    assert_eq!(cluster.retention_bytes(), LIMIT, "n3 has not reached the previous snapshot");
    cluster.node(1).raw.report_unreachable(NodeId(3));
    assert_eq!(cluster.retention_bytes(), 0, "n3 is down");
}
