//! Memory limits for log entries.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use harness::Cluster;
use quorate_consensus::{
    ChangeStep, ConfChange, Config, Entries, Entry, EntryId, EntryKind, HardState, LogIndex, MemStorage,
    NodeId, ProgressState, Proposal, RaftState, RawNode, Snapshot, StateRole, Storage, StorageError,
    StorageWriter, Term,
};
use slog::{Discard, Logger, o};

/// A disk that records the greatest number of bytes that were read at once.
struct WatchedDisk {
    disk: MemStorage,
    most: Arc<AtomicUsize>,
}

impl Storage for WatchedDisk {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        self.disk.initial_state()
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let entries = self.disk.entries(first, last, max_bytes)?;
        self.most.fetch_max(entries.bytes(), Ordering::Relaxed);
        Ok(entries)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.disk.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.last_index()
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        Storage::snapshot(&self.disk)
    }
}

/// When a node started an election, it read all unapplied entries into memory at once to look for
/// membership changes.
/// <https://github.com/etcd-io/raft/issues/32>
/// <https://github.com/tikv/raft-rs/issues/530>
#[test]
fn campaign_scans_unapplied_log_in_pages() {
    const COMMITTED: u64 = 40;
    let (disk, most) = (MemStorage::with_voters([1, 2, 3].map(NodeId)), Arc::new(AtomicUsize::new(0)));
    let large = vec![0; 256 << 10];
    let command = |index| Entry::command(EntryId::new(1, index), large.clone());
    let change = ConfChange::single(ChangeStep::AddLearner(NodeId(4))).to_data();
    // The node reads the entries only because there may be a membership change among them.
    let last = Proposal { kind: EntryKind::ConfChange, ..Proposal::command(change) };
    let last = last.into_entry(EntryId::new(1, COMMITTED + 1));
    let log: Vec<_> = (1..=COMMITTED).map(command).chain([last]).collect();
    disk.append(&Entries::try_from(log).unwrap()).unwrap();
    disk.set_hard_state(HardState {
        term: Term(1),
        vote: None,
        commit: LogIndex(COMMITTED),
        ..HardState::default()
    });

    let storage = WatchedDisk { disk, most: Arc::clone(&most) };
    let mut node =
        RawNode::with_seed(Config::new(NodeId(1)), storage, Logger::root(Discard, o!()), 1).unwrap();
    node.campaign().unwrap();
    assert_eq!(node.role(), StateRole::PreCandidate);
    let most = most.load(Ordering::Relaxed);
    assert!((1..=1 << 20).contains(&most), "{most} bytes at once");
}

/// The limit for unacknowledged messages to a follower counted messages but not bytes. A few large
/// entries per follower used up all memory.
/// <https://github.com/cockroachdb/cockroach/issues/90314>
#[test]
fn inflight_window_limits_bytes() {
    let mut cluster = Cluster::with_config(3, |config| {
        config.max_inflight_bytes = 100_000;
        config.max_message_bytes = 1;
    });
    cluster.elect(1);
    cluster.isolate(3);
    let large = "x".repeat(10_000);
    for _ in 0..100 {
        cluster.propose(1, &large);
        cluster.settle();
    }
    let progress = cluster.progress(1, 3);
    assert_eq!(progress.state, ProgressState::Replicate, "nobody has told the leader that n3 is cut off");
    assert!((100_000..=110_100).contains(&progress.inflight_bytes), "{progress:?}");
    cluster.heal();
    cluster.pass(4);
    assert_eq!(cluster.applied(3).len(), 100);
}

/// Entries that wait to be applied need not stay in memory.
#[test]
fn backlog_of_a_slow_state_machine_is_read_back_from_storage() {
    let mut disk = MemStorage::with_voters([NodeId(1)]);
    let most = Arc::new(AtomicUsize::new(0));
    let storage = WatchedDisk { disk: disk.clone(), most: Arc::clone(&most) };
    let mut node =
        RawNode::with_seed(Config::new(NodeId(1)), storage, Logger::root(Discard, o!()), 1).unwrap();
    let command = quorate_consensus::Bytes::from(vec![0; 1_000_000]);
    let mut dispatched = 0;
    node.campaign().unwrap();
    for _ in 0..500 {
        while node.has_ready() {
            let ready = node.ready().unwrap();
            disk.write(&ready).unwrap();
            dispatched += ready.commands().count();
            node.advance_append_async(&ready);
            node.on_persist_ready(ready.number);
        }
        node.propose(command.clone()).unwrap();
    }
    let mut read_back = 0;
    while node.has_ready() {
        let ready = node.ready().unwrap();
        disk.write(&ready).unwrap();
        dispatched += ready.commands().count();
        read_back += most.swap(0, Ordering::Relaxed) / command.len();
        node.advance(ready);
    }
    assert_eq!(dispatched, 500);
    // The state machine's backlog and the in-memory log each held 64 MiB. Only one read is counted per
    // `Ready`.
    assert!(read_back >= 500 - 2 * 68, "{read_back}");
}
