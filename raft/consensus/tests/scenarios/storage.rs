//! Storage implementations that fail, return too many entries, or lose entries.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use harness::{compact, envelope, log_of};
use quorate_consensus::{
    Config, Entries, EntryId, Envelope, LogIndex, MemStorage, Message, NewError, NodeId, RaftState, RawNode,
    Snapshot, StepError, Storage, StorageError, StorageWriter, Term,
};
use slog::{Discard, Logger, o};

use crate::persistence::disk;

/// The size of two entries of [`log_of`].
const PAGE_BYTES: usize = 104;

/// Old entries are read from the disk, two at a time.
fn config() -> Config {
    let mut config = Config::new(NodeId(1));
    (config.pre_vote, config.max_log_bytes_in_memory) = (false, 0);
    (config.max_message_bytes, config.overrides.max_committed_bytes_per_ready) = (PAGE_BYTES, PAGE_BYTES);
    config
}

fn logger() -> Logger {
    Logger::root(Discard, o!())
}

/// The read side of a faulty storage.
struct Reader {
    disk: MemStorage,
    /// The number of successful reads before one fails.
    reads_left: Arc<AtomicUsize>,
    /// Whether it always returns all of its entries, whatever it was asked for.
    is_generous: bool,
    has_lost_snapshot: bool,
    /// The error that the next read of entries or of the snapshot returns.
    next_error: Arc<Mutex<Option<StorageError>>>,
    /// The index that it reports for its snapshot, instead of the true one.
    snapshot_index: Option<LogIndex>,
    /// The last index that it reports, instead of the true one.
    last_index: Option<LogIndex>,
}

impl Reader {
    fn new(disk: &MemStorage) -> Self {
        Self {
            disk: disk.clone(),
            reads_left: Arc::new(usize::MAX.into()),
            is_generous: false,
            has_lost_snapshot: false,
            next_error: Arc::default(),
            snapshot_index: None,
            last_index: None,
        }
    }

    fn count(&self) -> Result<(), StorageError> {
        match self.reads_left.fetch_sub(1, Ordering::Relaxed) {
            0 => Err(std::io::Error::other("the disk did not answer").into()),
            _ => Ok(()),
        }
    }
}

impl Storage for Reader {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        let state = self.disk.initial_state()?;
        Ok(RaftState { snapshot_index: self.snapshot_index.unwrap_or(state.snapshot_index), ..state })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        self.count()?;
        self.next_error.lock().unwrap().take().map_or(Ok(()), Err)?;
        let (last, max_bytes) =
            if self.is_generous { (LogIndex::MAX, usize::MAX) } else { (last, max_bytes) };
        self.disk.entries(first, last, max_bytes)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.count()?;
        self.disk.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.last_index.map_or_else(|| Storage::last_index(&self.disk), Ok)
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        self.next_error.lock().unwrap().take().map_or(Ok(()), Err)?;
        Ok(self.disk.snapshot()?.filter(|_| !self.has_lost_snapshot))
    }
}

/// A simulated follower, n2, which starts with the first entry. It checks that each append matches the
/// leader's log, and responds to it.
struct Follower {
    /// The leader's log.
    log: Entries,
    matched: LogIndex,
}

impl Follower {
    fn answer(&mut self, Envelope { to, term, message, .. }: Envelope) -> Option<Envelope> {
        if to != NodeId(2) {
            return None;
        }
        let answer = if let Message::AppendRequest { previous, entries, .. } = message {
            self.take(previous, &entries)
        } else if let Message::VoteRequest { .. } = message {
            Message::VoteResponse { granted: true, committed: None }
        } else {
            return None;
        };
        Some(envelope(2, 1, term.0, answer))
    }

    fn take(&mut self, previous: EntryId, entries: &Entries) -> Message {
        let at = |index| self.log.at(index).map(|entry| entry.id);
        assert_eq!(at(previous.index), Some(previous), "an append follows what is in the log");
        let last = entries.last_id().map_or(previous.index, |id| id.index);
        let in_log = self.log.slice(previous.index.next(), last);
        assert_eq!(entries.to_string(), in_log.to_string(), "and goes on as the log does");
        assert!(entries.bytes() <= PAGE_BYTES, "{} bytes are too many", entries.bytes());
        if previous.index > self.matched {
            let hint = at(self.matched).unwrap();
            return Message::AppendRejected { rejected: previous.index, hint };
        }
        self.matched = self.matched.max(last);
        Message::AppendAccepted { matched: last }
    }
}

/// Starts n1 with six entries, three of which are committed. n2 elects it, and receives its entries. Failed
/// calls are repeated. Returns how often something failed, and whether so many reads have happened at all.
fn lead(mut disk: MemStorage, reader: Reader, reads: usize) -> (usize, bool) {
    let reads_left = Arc::clone(&reader.reads_left);
    let mut node = RawNode::with_seed(config(), reader, logger(), 1).unwrap();
    reads_left.store(reads, Ordering::Relaxed);
    let mut follower = Follower { log: log_of(&[1, 1, 1, 1, 1, 1, 2]), matched: LogIndex(1) };
    let (mut answers, mut applied, mut failures) = (VecDeque::new(), Vec::new(), 0);
    node.campaign().unwrap();
    loop {
        while node.has_ready() {
            let Ok(mut ready) = node.ready() else {
                failures += 1;
                continue;
            };
            let sent = std::mem::take(&mut ready.messages);
            disk.write(&ready).unwrap();
            answers.extend(sent.into_iter().filter_map(|message| follower.answer(message)));
            applied.extend(
                ready.committed_entries.iter().flat_map(|run| run.iter()).map(|entry| entry.id.index.0),
            );
            node.advance(ready);
        }
        let Some(answer) = answers.front().cloned() else { break };
        match node.step(answer) {
            Ok(()) => drop(answers.pop_front()),
            Err(error) => {
                assert!(matches!(error, StepError::Storage(_)), "{error}");
                failures += 1;
            }
        }
    }
    assert_eq!(Storage::last_index(&disk).unwrap(), LogIndex(7), "what was to be written is written");
    assert_eq!(follower.matched, LogIndex(7), "n2 has all of it");
    assert_eq!(applied, [1, 2, 3, 4, 5, 6, 7], "and all of it is applied, each once, in order");
    // The counter wrapped around if a read has failed.
    (failures, reads_left.load(Ordering::Relaxed) > reads)
}

/// Reading the log failed while the leader was building an append. The leader treated the error as an
/// empty result, and the append claimed that no entries come before its own.
/// <https://github.com/databendlabs/openraft/issues/1795>
#[test]
fn failed_read_is_not_treated_as_empty() {
    for reads in 0.. {
        let disk = disk(&[1; 6], 1, 3);
        let (failures, has_failed) = lead(disk.clone(), Reader::new(&disk), reads);
        if !has_failed {
            assert!(reads > 5, "it reads at least for each page");
            break;
        }
        // If a hint for another node cannot be read, it is left out. All other errors are returned.
        assert!(failures <= 1, "read {reads} failed");
    }
}

/// Returns the leader n1, which has just heard that the log of n2 is empty. Its next read fails with `error`.
fn leader_of_an_empty_follower(mut disk: MemStorage, error: StorageError) -> RawNode {
    let reader = Reader::new(&disk);
    let next_error = Arc::clone(&reader.next_error);
    let mut node = RawNode::with_seed(config(), reader, logger(), 1).unwrap();
    node.campaign().unwrap();
    for answer in [
        Message::VoteResponse { granted: true, committed: None },
        Message::AppendRejected { rejected: LogIndex(6), hint: EntryId::ZERO },
    ] {
        while node.has_ready() {
            let mut ready = node.ready().unwrap();
            disk.write(&ready).unwrap();
            ready.restore = None;
            node.advance(ready);
        }
        node.step(envelope(2, 1, 2, answer)).unwrap();
    }
    *next_error.lock().unwrap() = Some(error);
    node
}

#[test]
fn unavailable_entries_are_read_again_at_the_next_tick() {
    let mut node = leader_of_an_empty_follower(disk(&[1; 6], 1, 3), StorageError::LogTemporarilyUnavailable);
    let ready = node.ready().unwrap();
    node.advance(ready);
    assert!(!node.has_ready(), "the loop would spin while the entries are fetched");
    node.tick();
    let has_entries =
        |it: &Envelope| matches!(&it.message, Message::AppendRequest { entries, .. } if entries.len() == 2);
    assert!(node.ready().unwrap().messages.iter().any(has_entries));
}

#[test]
fn permanently_unreadable_snapshot_is_reported() {
    let disk = disk(&[1; 6], 1, 3);
    compact(&disk, EntryId::new(1, 3));
    let mut node = leader_of_an_empty_follower(disk, std::io::Error::other("bad sector").into());
    assert!(node.ready().is_err(), "the follower would wait forever");
}

/// The storage returned one entry more than requested. As a result, the next batch of committed entries
/// started too late, and the commit index moved backwards.
/// <https://github.com/etcd-io/raft/commit/8ecce32>
/// <https://github.com/cockroachdb/cockroach/issues/28918>
#[test]
fn excess_entries_from_storage_are_ignored() {
    let disk = disk(&[1; 6], 1, 3);
    let generous = |disk| Reader { is_generous: true, ..Reader::new(disk) };
    let mut node = RawNode::with_seed(config(), generous(&disk), logger(), 1).unwrap();
    let mut pages = Vec::new();
    let (previous, entries) = (EntryId::new(1, 6), Entries::EMPTY);
    node.step(envelope(2, 1, 1, Message::AppendRequest { previous, entries, commit: LogIndex(3) })).unwrap();
    for commit in [3, 6] {
        let heartbeat = Message::Heartbeat {
            commit: LogIndex(commit),
            leader_commit: LogIndex::ZERO,
            echo: Bytes::new(),
        };
        node.step(envelope(2, 1, 1, heartbeat)).unwrap();
        while node.has_ready() {
            let ready = node.ready().unwrap();
            pages.extend(ready.committed_entries.iter().map(ToString::to_string));
            disk.clone().write(&ready).unwrap();
            node.advance_append_async(&ready);
            node.on_persist_ready(ready.number);
        }
        assert_eq!(node.status().hard_state.commit, LogIndex(commit));
    }
    assert_eq!(pages, ["[1@1 2@1]", "[3@1]", "[4@1 5@1]", "[6@1]"]);
    let disk = self::disk(&[1; 6], 1, 3);
    lead(disk.clone(), generous(&disk), usize::MAX);
}

/// A storage file was corrupt, incomplete or missing, and the node treated it as an empty file.
/// It then deleted the remaining files, or voted as if it were a new node.
/// <https://github.com/nats-io/nats-server/issues/7556>
/// <https://github.com/nats-io/nats-server/issues/3844>
/// <https://github.com/nats-io/nats-server/issues/3870>
/// <https://github.com/RedisLabs/redisraft/issues/654>
/// <https://github.com/camunda/camunda/issues/6894>
///
/// A node does not start if part of its storage is missing, corrupt or unreadable. A server first repairs
/// what it can. For total disk loss, see `lost_disks.rs`.
#[test]
fn node_with_incomplete_storage_does_not_start() {
    let start = |disk: &MemStorage, applied, reads| {
        let reader = Reader::new(disk);
        reader.reads_left.store(reads, Ordering::Relaxed);
        let mut config = config();
        config.applied = LogIndex(applied);
        RawNode::with_seed(config, reader, logger(), 1).map(|_| ())
    };
    let never = usize::MAX;
    let without_log = disk(&[], 1, 3);
    assert!(matches!(start(&without_log, 0, never), Err(NewError::CommitBeyondLog { .. })));
    let without_hard_state = disk(&[1, 1, 1], 0, 0);
    assert!(matches!(start(&without_hard_state, 0, never), Err(NewError::TermBehindLog { .. })));
    let shorter_than_the_state_machine = disk(&[1, 1], 1, 1);
    assert!(matches!(
        start(&shorter_than_the_state_machine, 3, never),
        Err(NewError::AppliedBeyondLog { .. })
    ));
    let without_its_beginning = disk(&[1, 1, 1], 1, 3);
    compact(&without_its_beginning, EntryId::new(1, 2));
    let reader = Reader { has_lost_snapshot: true, ..Reader::new(&without_its_beginning) };
    assert!(matches!(
        RawNode::with_seed(config(), reader, logger(), 1),
        Err(NewError::SnapshotMissing { .. })
    ));
    // The log has only entry 3.
    for index in [1, 4] {
        let reader = Reader { snapshot_index: Some(LogIndex(index)), ..Reader::new(&without_its_beginning) };
        assert!(matches!(
            RawNode::with_seed(config(), reader, logger(), 1),
            Err(NewError::SnapshotOutsideLog { .. })
        ));
    }
    let sound = disk(&[1, 1, 1], 1, 3);
    for reads in 0..2 {
        assert!(
            matches!(start(&sound, 1, reads), Err(NewError::Storage(_))),
            "nor is it guessed what it holds"
        );
    }
    assert!(start(&sound, 1, never).is_ok());
}

#[test]
fn wrong_last_index_is_reported_as_a_storage_bug() {
    let start = |disk: &MemStorage, last| {
        let reader = Reader { last_index: Some(LogIndex(last)), ..Reader::new(disk) };
        RawNode::with_seed(config(), reader, logger(), 1).map(|_| ())
    };
    let complete = disk(&[1, 1, 1], 1, 3);
    let compacted = disk(&[1, 1, 1], 1, 3);
    compact(&compacted, EntryId::new(1, 3));
    // The stored commit index may lag behind the snapshot.
    let lagging = disk(&[1, 1, 1], 1, 0);
    compact(&lagging, EntryId::new(1, 3));
    for (disk, wrong) in [(&compacted, 0), (&compacted, 2), (&lagging, 0), (&complete, 2)] {
        let error = start(disk, wrong).unwrap_err().to_string();
        assert!(error.contains("the storage has a bug") && !error.contains("lost"), "{error}");
        start(disk, 3).unwrap();
    }
}
