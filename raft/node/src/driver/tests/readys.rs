//! Tests for the order in which the parts of a `Ready` are processed.

use parking_lot::Mutex;

use super::*;
use crate::{
    consensus::{Entries, Entry, Membership, Ready, Snapshot, SnapshotSaver, StorageError},
    driver::snapshots::compaction::Compaction,
};

/// Records writes and sent messages in order.
#[derive(Clone)]
struct Recorder {
    inner: MemStorage,
    events: Arc<Mutex<Vec<&'static str>>>,
}

impl Recorder {
    fn send(&self, messages: Vec<Envelope>) {
        self.events.lock().extend(messages.into_iter().map(|envelope| envelope.message.name()));
    }
}

impl StorageWriter for Recorder {
    type Reader = MemStorage;

    fn reader(&self) -> MemStorage {
        self.inner.reader()
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.events.lock().push("write");
        self.inner.stage(ready)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.events.lock().push("sync");
        self.inner.sync()
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        self.inner.snapshot_saver()
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.inner.compact(snapshot, keep)
    }
}

/// Node 1 of a cluster with two nodes.
struct Node {
    driver: Driver,
    writer: Writer<Recorder>,
    applier: Applier<Extended<Journal>>,
    recorder: Recorder,
}

impl Node {
    fn new() -> Self {
        let recorder =
            Recorder { inner: MemStorage::with_voters([1, 2].map(NodeId)), events: Arc::default() };
        let config = Config { pre_vote: false, ..Config::new(NodeId(1)) };
        let (driver, applier) = Driver::open_journal(config, options(), &recorder, 1);
        Self { driver, writer: Writer::new(recorder.clone()), applier, recorder }
    }

    /// Delivers a message from node 2.
    fn deliver(&mut self, term: u64, message: Message) {
        let envelope = Envelope { from: NodeId(2), to: NodeId(1), term: Term(term), message };
        self.driver.receive(envelope);
    }

    /// Processes all `Ready`s without executing their jobs. Returns the messages that were sent.
    fn handle_ready(&mut self) -> Vec<&'static str> {
        while self.driver.has_work() {
            let mut outbox = Vec::new();
            self.driver.run(&mut outbox);
            self.recorder.send(outbox);
        }
        self.events()
    }

    /// Executes all write jobs and returns the recorded events.
    fn write(&mut self) -> Vec<&'static str> {
        let report = self.writer.run(self.driver.take_write_jobs()).unwrap();
        self.driver.report_written(report);
        self.recorder.send(mem::take(&mut self.driver.outbox));
        self.events()
    }

    fn apply(&mut self) {
        let report = self.applier.run_all(self.driver.take_apply_jobs()).unwrap();
        self.driver.report_applied(report);
    }

    fn events(&self) -> Vec<&'static str> {
        mem::take(&mut *self.recorder.events.lock())
    }

    fn lines(&self) -> &[String] {
        &self.applier.state_machine().inner.lines
    }
}

fn append(term: u64, previous: EntryId, commands: &[&'static str], commit: u64) -> Message {
    let ids = (previous.index.0 + 1..).map(|index| EntryId::new(term, index));
    let entries: Vec<_> = ids.zip(commands).map(|(id, command)| Entry::command(id, *command)).collect();
    let entries = Entries::try_from(entries).unwrap();
    Message::AppendRequest { previous, entries, commit: LogIndex(commit) }
}

fn vote_request(last: EntryId) -> Message {
    Message::VoteRequest { last, priority: 0, committed: None, transfer: true }
}

#[test]
fn append_and_vote_responses_are_sent_only_after_the_sync() {
    let mut node = Node::new();
    node.deliver(1, append(1, EntryId::ZERO, &["a"], 0));
    assert!(node.handle_ready().is_empty());
    assert_eq!(node.write(), ["write", "sync", "append_accepted"]);
    node.deliver(2, vote_request(EntryId::new(1, 1)));
    assert!(node.handle_ready().is_empty());
    assert_eq!(node.write(), ["write", "sync", "vote_response"]);
}

#[test]
fn leader_sends_entries_before_writing_them() {
    let mut node = Node::new();
    node.driver.raw.campaign().unwrap();
    node.handle_ready();
    node.write();
    node.deliver(1, Message::VoteResponse { granted: true, committed: None });
    assert!(node.handle_ready().contains(&"append_request"));
    assert_eq!(node.write(), ["write", "sync"]);
}

#[test]
fn several_readys_are_written_with_one_sync() {
    let mut node = Node::new();
    for index in 0..3 {
        let previous = EntryId::new(u64::from(index > 0), index);
        node.deliver(1, append(1, previous, &["a"], 0));
        assert!(node.handle_ready().is_empty());
    }
    let accepted = "append_accepted";
    assert_eq!(node.write(), ["write", "write", "write", "sync", accepted, accepted, accepted]);
    assert_eq!(node.driver.status().core.durable, LogIndex(3));
}

/// A duplicate append must not be acknowledged while the original is still being written.
#[test]
fn duplicate_append_ack_waits_for_earlier_writes() {
    let mut node = Node::new();
    for _ in 0..2 {
        node.deliver(1, append(1, EntryId::ZERO, &["a"], 0));
        assert!(node.handle_ready().is_empty(), "the entry is not durable yet");
    }
    assert_eq!(node.write(), ["write", "sync", "append_accepted"], "responses are deduplicated");
    node.deliver(1, append(1, EntryId::ZERO, &["a"], 0));
    assert_eq!(node.handle_ready(), ["append_accepted"], "the entry is durable now");
}

#[test]
fn committed_entries_are_applied_only_when_locally_durable() {
    let mut node = Node::new();
    node.deliver(1, append(1, EntryId::ZERO, &["a"], 1));
    node.handle_ready();
    assert_eq!(node.driver.take_apply_jobs().len(), 0, "a crash could still lose the entry");
    node.write();
    node.handle_ready();
    node.apply();
    assert_eq!(node.lines(), ["a"]);
}

#[test]
fn commit_index_alone_is_deferred_to_the_next_write() {
    let mut node = Node::new();
    let hard_state = |node: &Node| node.recorder.inner.hard_state().commit;
    node.deliver(1, append(1, EntryId::ZERO, &["a"], 0));
    node.handle_ready();
    node.write();
    node.deliver(1, Message::CommitNotice { commit: LogIndex(1) });
    node.handle_ready();
    assert_eq!(node.driver.take_write_jobs().len(), 0);
    node.apply();
    assert_eq!((node.lines().len(), hard_state(&node)), (1, LogIndex(0)));
    node.deliver(1, append(1, EntryId::new(1, 1), &["b"], 1));
    node.handle_ready();
    node.write();
    assert_eq!(hard_state(&node), LogIndex(1));
}

#[test]
fn forward_completes_when_appended_and_committed_together() {
    let mut node = Node::new();
    node.deliver(1, append(1, EntryId::ZERO, &[], 0));
    node.handle_ready();
    node.write();
    let mut ticket = node.driver.submit("a");
    let mut outbox = Vec::new();
    node.driver.run(&mut outbox);
    let Some(Message::Propose { mut proposals, .. }) = outbox.pop().map(|envelope| envelope.message) else {
        panic!("the proposal is not forwarded");
    };
    let entries = Entries::try_from(vec![proposals.remove(0).into_entry(EntryId::new(1, 1))]).unwrap();
    node.deliver(1, Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(1) });
    node.handle_ready();
    node.write();
    node.handle_ready();
    node.apply();
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(1)));
}

/// Returns the leader's snapshot up to `5@2`.
fn snapshot() -> Message {
    let membership = Membership::of_voters([1, 2].map(NodeId));
    let snapshot = Snapshot { last: EntryId::new(2, 5), membership, data: "a\nb\n".into() };
    Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None }
}

#[test]
fn state_machine_is_restored_when_the_snapshot_is_durable() {
    let mut node = Node::new();
    node.deliver(2, snapshot());
    assert!(node.handle_ready().is_empty());
    assert_eq!(node.driver.take_apply_jobs().len(), 0, "a crash would leave the state ahead of the log");
    assert_eq!(node.write(), ["write", "sync", "append_accepted"]);
    node.handle_ready();
    node.apply();
    assert_eq!(node.lines(), ["a", "b"]);
    assert_eq!(node.driver.status().core.applied, LogIndex(5));
}

#[test]
fn entries_dispatched_before_a_snapshot_are_applied_before_the_restore() {
    let mut node = Node::new();
    node.deliver(2, append(2, EntryId::ZERO, &["x", "y"], 2));
    node.handle_ready();
    node.write();
    node.handle_ready();
    node.deliver(2, snapshot());
    node.handle_ready();
    node.write();
    node.handle_ready();
    let jobs: Vec<_> = node.driver.take_apply_jobs();
    assert!(matches!(
        jobs[..],
        [ApplyJob::Apply { .. }, ApplyJob::BeginSnapshot(_), ApplyJob::Restore { .. }]
    ));
    let report = node.applier.run_all(jobs).unwrap();
    node.driver.report_applied(report);
    assert_eq!(node.lines(), ["a", "b"]);
}

#[test]
fn local_snapshot_is_discarded_if_a_newer_one_arrives_from_the_leader() {
    let mut node = Node::new();
    node.driver.snapshots.compaction =
        Compaction::new(&Options { compact_after_bytes: 0, ..options() }, 1, LogIndex::ZERO);
    node.deliver(2, append(2, EntryId::ZERO, &["x"], 1));
    node.handle_ready();
    node.write();
    node.handle_ready();
    node.apply();
    let task = node.driver.take_snapshot_task().unwrap();
    node.deliver(2, snapshot());
    node.handle_ready();
    node.driver.make_snapshot(task);
    assert!(node.driver.take_write_jobs().iter().all(|job| matches!(job, WriteJob::Write(_))));
}
