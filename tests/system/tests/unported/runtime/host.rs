//! Many groups on one host, whose logs are parts of one.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate::{
    GroupId, NodeId,
    consensus::{Config, Membership, Ready, Snapshot, SnapshotSaver, StorageError, StorageWriter},
    log::{DiskLog, DiskOptions},
    logging,
    node::{Host, Node, Options, Outcome},
    transport::MemNetwork,
};

use crate::runtime::cluster::{Journal, options, outcome};

const GROUPS: u32 = 20;

/// Records on which thread it writes.
struct Disk<W> {
    inner: W,
    threads: Arc<Mutex<Vec<String>>>,
}

impl<W: StorageWriter> StorageWriter for Disk<W> {
    type Reader = W::Reader;

    fn reader(&self) -> W::Reader {
        self.inner.reader()
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.inner.stage(ready)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.threads.lock().push(std::thread::current().name().unwrap_or_default().to_owned());
        self.inner.sync()
    }

    fn on_compaction_needed(&mut self, call: Box<dyn Fn() + Send + Sync>) {
        self.inner.on_compaction_needed(call);
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        self.inner.snapshot_saver()
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.inner.compact(snapshot, keep)
    }
}

/// Starts every group, as the only member of each.
fn start(host: &Host, log: &DiskLog, threads: &Arc<Mutex<Vec<String>>>) -> Vec<Node<Journal>> {
    let start = |group| {
        let initial_members = Membership::of_voters([NodeId(1)]);
        let inner = log.group(GroupId(group), NodeId(1), initial_members).unwrap();
        let storage = Disk { inner, threads: Arc::clone(threads) };
        // Commands wait for the election. The second group often makes snapshots.
        let compact_after_bytes = if group == 2 { 100_000 } else { usize::MAX / 2 };
        let request_timeout = Some(std::time::Duration::from_secs(300));
        let options = Options { request_timeout, keep_entries: 0, compact_after_bytes, ..options() };
        let (config, transport) =
            (Config::new(NodeId(1), group.into()), MemNetwork::new().transport(NodeId(1)));
        host.start(config, options, Journal::default(), storage, transport, logging::discard()).unwrap()
    };
    (1..=GROUPS).map(start).collect()
}

#[test]
fn one_thread_writes_the_log_of_all_groups_and_each_finds_its_own_again() {
    let (directory, threads) = (tempfile::tempdir().unwrap(), Arc::default());
    let host = Host::new(2).unwrap();
    for life in 1..=2 {
        let log = DiskLog::open(directory.path(), DiskOptions::default(), logging::discard()).unwrap();
        let nodes = start(&host, &log, &threads);
        nodes.iter().for_each(|node| node.handle().campaign());
        let propose = |(group, node): (usize, &Node<Journal>)| node.handle().propose(format!("{group}"));
        let tickets: Vec<_> = nodes.iter().enumerate().map(propose).collect();
        tickets.into_iter().for_each(|ticket| assert_eq!(outcome(ticket), Outcome::Applied(life)));
        for (group, node) in nodes.iter().enumerate() {
            assert_eq!(outcome(node.handle().query(())), Outcome::Applied(vec![group.to_string(); life]));
        }
        nodes.into_iter().for_each(|node| node.stop().unwrap());
    }
    assert!(threads.lock().iter().all(|name| name == "quorate-writer"), "{threads:?}");
}

/// A group that has written much and then nothing more would keep old files of the log for ever.
#[test]
fn a_group_whose_long_log_keeps_old_files_makes_a_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::new(2).unwrap();
    let small = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
    let log = DiskLog::open(directory.path(), small, logging::discard()).unwrap();
    let nodes = start(&host, &log, &Arc::default());
    nodes.iter().for_each(|node| node.handle().campaign());
    let write = |node: &Node<Journal>, count: usize| {
        for _ in 0..count {
            outcome(node.handle().propose(vec![b'x'; 8 << 10])).applied().unwrap();
        }
    };
    write(&nodes[0], 20);
    for _ in 0..100 {
        write(&nodes[1], 10);
        if nodes[0].handle().status().counters.snapshots_made > 0 {
            return;
        }
    }
    panic!("the quiet group was not asked: {:?}", nodes[0].handle().status());
}
