//! Tests storage errors, and inconsistent storage contents that no crash can produce.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use harness::{compact, envelope, kind, log_of};
use quorate::{
    NodeId,
    consensus::{
        Config, Entries, EntryId, HardState, LogIndex, MemStorage, Message, NewError, RaftState, RawNode,
        Snapshot, Storage, StorageError, StorageWriter, Term,
    },
};
use slog::{Discard, Logger, o};

/// Returns the disk of n1, which is one of three voters. It has the entries 1 to 5 of term 2, all of them committed,
/// and a snapshot of the first three.
fn compacted() -> MemStorage {
    let disk = MemStorage::with_voters((1..=3).map(NodeId));
    disk.append(&log_of(&[2; 5])).unwrap();
    disk.set_hard_state(HardState { term: Term(2), vote: None, commit: LogIndex(5), ..HardState::default() });
    compact(&disk, EntryId::new(2, 3));
    disk
}

fn config() -> Config {
    let mut config = Config::new(NodeId(1));
    config.pre_vote = false;
    config.applied = LogIndex(3);
    config
}

fn start(config: Config, storage: impl Storage + 'static) -> Result<RawNode, NewError> {
    RawNode::with_seed(config, storage, Logger::root(Discard, o!()), 7)
}

fn rejected(change: impl FnOnce(&mut Config, &MemStorage)) -> NewError {
    let (mut config, disk) = (config(), compacted());
    change(&mut config, &disk);
    start(config, disk).expect_err("no crash leaves that behind")
}

/// Each part is valid alone, but they cannot belong to the same node.
#[test]
fn inconsistent_storage_is_rejected_with_the_reason() {
    let set = |term: u64, commit| {
        let hard_state =
            HardState { term: Term(term), vote: None, commit: LogIndex(commit), ..HardState::default() };
        rejected(|_, disk| disk.set_hard_state(hard_state))
    };
    assert!(matches!(set(2, 6), NewError::CommitBeyondLog { commit: LogIndex(6), last: LogIndex(5) }));
    assert!(matches!(set(1, 5), NewError::TermBehindLog { term: Term(1), last_term: Term(2) }));
    assert!(matches!(set(u64::MAX, 5), NewError::Overflow { .. }));
    let applied = |index| rejected(|config, _| config.applied = LogIndex(index));
    assert!(matches!(applied(6), NewError::AppliedBeyondLog { applied: LogIndex(6), last: LogIndex(5) }));
    assert!(
        start(Config { applied: LogIndex(2), ..config() }, compacted()).is_ok(),
        "the snapshot fills the gap"
    );
}

/// A disk that needs time to make a snapshot.
struct Slow {
    disk: MemStorage,
    is_made: Arc<AtomicBool>,
}

impl Storage for Slow {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        self.disk.initial_state()
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        self.disk.entries(first, last, max_bytes)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.disk.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Storage::last_index(&self.disk)
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let is_made = self.is_made.load(Ordering::Relaxed);
        if is_made {
            Storage::snapshot(&self.disk)
        } else {
            Err(StorageError::SnapshotTemporarilyUnavailable)
        }
    }
}

/// Handles everything that the node wants done. Returns its messages to n3.
fn sent_to_the_third(node: &mut RawNode, disk: &mut MemStorage) -> Vec<&'static str> {
    let mut sent = Vec::new();
    while node.has_ready() {
        let ready = node.ready().unwrap();
        sent.extend(ready.messages.iter().filter(|message| message.to == NodeId(3)).map(kind));
        disk.write(&ready).unwrap();
        node.advance(ready);
    }
    sent
}

/// When the leader first asks for a snapshot, the disk has not finished it. The leader continues, and asks again when
/// the follower has sent a message.
#[test]
fn temporarily_unavailable_snapshot_is_retried() {
    let (mut disk, is_made) = (compacted(), Arc::new(AtomicBool::new(false)));
    let slow = Slow { disk: disk.clone(), is_made: Arc::clone(&is_made) };
    let mut node = start(config(), slow).unwrap();
    let from = |id, message| envelope(id, 1, 3, message);

    node.campaign().unwrap();
    sent_to_the_third(&mut node, &mut disk);
    node.step(from(2, Message::VoteResponse { granted: true, committed: None })).unwrap();
    assert_eq!(sent_to_the_third(&mut node, &mut disk), ["append_request"]);
    let nothing = Message::AppendRejected { rejected: LogIndex(5), hint: EntryId::ZERO };
    node.step(from(3, nothing)).unwrap();
    assert!(sent_to_the_third(&mut node, &mut disk).is_empty(), "there is no snapshot to send");

    is_made.store(true, Ordering::Relaxed);
    node.tick();
    assert_eq!(sent_to_the_third(&mut node, &mut disk), ["heartbeat"]);
    node.step(from(3, Message::HeartbeatResponse { echo: quorate::consensus::Bytes::new(), applied: None }))
        .unwrap();
    assert_eq!(sent_to_the_third(&mut node, &mut disk), ["snapshot_request"]);
}
