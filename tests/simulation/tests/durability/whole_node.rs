//! A real node with its log on a simulated disk, in simulated time. The test plays the other nodes.

use std::{
    io::{self, Read},
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use harness::envelope;
use quorate::{
    GroupId, NodeId,
    consensus::{
        Entries, EntryId, Envelope, LogIndex, Membership, Message, Snapshot, StorageWriter, WriteSnapshotFn,
    },
    log::{DiskLog, DiskOptions, internals::Overrides},
    node::{BoxError, Node, NodeStatus, Options, StartError, StateMachine, StopReason},
    transport::{Inbox as _, Transport},
};
use quorate_simulator::{
    disk::{SimulatedFileSystem, Unsynced},
    os,
};
use slog::{Discard, Logger, o};

/// A state machine that records applied strings in order. Clones share their state, like successive processes
/// using the same disk.
#[derive(Clone, Default)]
pub(crate) struct Texts(Arc<Mutex<State>>);

#[derive(Clone, Default)]
struct State {
    texts: Vec<String>,
    /// The last index that the texts contain.
    applied: LogIndex,
    /// Whether the next attempt to restore it stops in the middle.
    fails: bool,
}

impl Texts {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.state().texts.clone()
    }

    /// Returns a copy that later changes do not affect.
    pub(crate) fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.state().clone())))
    }

    pub(crate) fn fail_next_restore(&self) {
        self.state().fails = true;
    }

    /// Returns the state in a snapshot up to `last`: a line with the index, and one for each text.
    pub(crate) fn snapshot_up_to(last: u64, texts: &[&str]) -> Bytes {
        format!("{last}\n{}", texts.join("\n")).into()
    }
}

impl StateMachine for Texts {
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<(), BoxError> {
        let mut state = self.state();
        state.texts.push(String::from_utf8_lossy(command).into_owned());
        state.applied = id.index;
        Ok(())
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> WriteSnapshotFn {
        let state = self.state();
        let texts: Vec<_> = state.texts.iter().map(String::as_str).collect();
        let bytes = Self::snapshot_up_to(state.applied.0, &texts);
        Box::new(move |output| output.write_all(&bytes))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let text = io::read_to_string(snapshot)?;
        let mut lines = text.lines();
        let last = lines.next().unwrap_or_default().parse()?;
        let mut state = self.state();
        state.texts.clear();
        for line in lines {
            state.texts.push(line.to_owned());
            if std::mem::take(&mut state.fails) {
                return Err(BoxError::from("it was told to fail"));
            }
        }
        state.applied = LogIndex(last);
        Ok(())
    }
}

/// A transport that only records the messages.
#[derive(Clone, Default)]
struct Sent(Arc<Mutex<Vec<Envelope>>>);

impl Transport for Sent {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        self.0.lock().unwrap().append(messages);
    }

    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }
}

/// Node 1, with a disk that survives its processes.
pub(crate) struct WholeNode {
    pub(crate) files: SimulatedFileSystem,
    process: Option<Node<Texts>>,
    sent: Sent,
}

impl WholeNode {
    /// Runs `test` in a simulation with one of three voters, which has an empty disk and no texts.
    pub(crate) fn run(seed: u64, test: impl FnOnce(&mut Self)) {
        let outcome = os::run(os::Config::new(seed), |_| {
            let mut node =
                Self { files: SimulatedFileSystem::new(seed), process: None, sent: Sent::default() };
            node.start_anew();
            test(&mut node);
        });
        outcome.result.unwrap();
    }

    /// Starts the process with the given initial members and state machine.
    pub(crate) fn start(&mut self, initial_members: &[u64], texts: &Texts) -> Result<(), StartError> {
        // The earlier process has locked the directory.
        self.process = None;
        let initial_members = Membership::of_voters(initial_members.iter().copied().map(NodeId));
        let (segment_bytes, file_system) = (DiskOptions::SEGMENT_BYTES_MIN, Arc::new(self.files.clone()));
        let log = DiskLog::open(
            "/node/log",
            DiskOptions { segment_bytes, file_system, overrides: Overrides { log_seed: Some(7) } },
            Logger::root(Discard, o!()),
        );
        let storage = log.unwrap().group(GroupId::DEFAULT, NodeId(1), initial_members).unwrap();
        self.start_on(storage, texts)
    }

    /// Starts the process on `storage` instead of the node's disk.
    pub(crate) fn start_on(
        &mut self,
        storage: impl StorageWriter + 'static,
        texts: &Texts,
    ) -> Result<(), StartError> {
        let builder = Node::builder(NodeId(1)).logger(Logger::root(Discard, o!())).configure(|config| {
            config.raft.applied = texts.state().applied;
            // Each message then causes a write of its own.
            config.node.overrides.max_events_per_iteration = 1;
        });
        self.process = Some(builder.start(texts.clone(), storage, self.sent.clone())?);
        Ok(())
    }

    /// Starts again with an empty state machine, because the old one was only in memory.
    pub(crate) fn start_anew(&mut self) -> Texts {
        let texts = Texts::default();
        self.start(&[1, 2, 3], &texts).unwrap();
        texts
    }

    /// Simulates a power failure and a restart. `unsynced` decides what remains of unsynced data.
    pub(crate) fn cut_power(&mut self, unsynced: Unsynced) {
        // This comes first, so that the ending process cannot write anything.
        self.files.crash();
        self.process = None;
        self.files.restart_with(unsynced);
    }

    pub(crate) fn status(&self) -> NodeStatus {
        self.process.as_ref().unwrap().handle().status()
    }

    /// Puts a message from another node into the queue. The node processes it when the test lets it
    /// [work](Self::work).
    pub(crate) fn hear(&self, from: u64, term: u64, message: Message) {
        self.process.as_ref().unwrap().handle().deliver(envelope(from, 1, term, message));
    }

    /// Lets the node run for one tick. Returns an error if it has stopped.
    pub(crate) fn work(&self) -> Result<(), StopReason> {
        os::sleep(Options::default().tick);
        self.process.as_ref().unwrap().handle().stop_reason().map_or(Ok(()), Err)
    }

    /// Returns what it has sent since the last call, with one line for each message.
    pub(crate) fn take_sent(&self) -> Vec<String> {
        self.sent.0.lock().unwrap().drain(..).map(|message| message.to_string()).collect()
    }
}

/// Returns a message with entries from a leader.
pub(crate) fn append(previous: EntryId, entries: Entries, commit: u64) -> Message {
    Message::AppendRequest { previous, entries, commit: LogIndex(commit) }
}

/// Returns a snapshot from the leader of `{n1, n2, n3}`.
pub(crate) fn snapshot(term: u64, last: u64, texts: &[&str]) -> Message {
    let membership = Membership::of_voters([1, 2, 3].map(NodeId));
    let data = Texts::snapshot_up_to(last, texts).into();
    Message::SnapshotRequest {
        snapshot: Box::new(Snapshot { last: EntryId::new(term, last), membership, data }),
        size: None,
    }
}
