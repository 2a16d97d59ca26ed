//! Node 1 as in production, except for its threads, its clock and its network: the driver, the log on a simulated disk,
//! and a state machine.

use std::{
    io::{self, Read},
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use harness::envelope;
use quorate::{
    Config, DiskLog, DiskOptions, DiskStorage, Entries, EntryId, Envelope, GroupId, LogIndex, Membership,
    Message, NodeId, Options, RestoreError, Snapshot, SnapshotWriter, StateMachine,
    internals::{Applier, Driver, Overrides, Writer},
    runtime::{StartError, StopReason},
};
use quorate_simulator::disk::{SimulatedFileSystem, Unsynced};
use slog::{Discard, Logger, o};

/// Texts in the order in which they were applied. Clones share them, like two processes that use the same disk one
/// after another.
#[derive(Clone, Default)]
pub(crate) struct Texts(Arc<Mutex<State>>);

#[derive(Default)]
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

    pub(crate) fn fail_next_restore(&self) {
        self.state().fails = true;
    }

    /// Returns the state in a snapshot up to `last`: a line with the index, and one for each text.
    pub(crate) fn snapshot_up_to(last: u64, texts: &[&str]) -> Bytes {
        format!("{last}\n{}", texts.join("\n")).into()
    }
}

impl StateMachine for Texts {
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) {
        let mut state = self.state();
        state.texts.push(String::from_utf8_lossy(command).into_owned());
        state.applied = index;
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.state();
        let texts: Vec<_> = state.texts.iter().map(String::as_str).collect();
        let bytes = Self::snapshot_up_to(state.applied.0, &texts);
        Box::new(move |output| output.write_all(&bytes))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let text = io::read_to_string(snapshot)?;
        let mut lines = text.lines();
        let last = lines.next().unwrap_or_default().parse().map_err(RestoreError::new)?;
        let mut state = self.state();
        state.texts.clear();
        for line in lines {
            state.texts.push(line.to_owned());
            if std::mem::take(&mut state.fails) {
                return Err(RestoreError::new("it was told to fail"));
            }
        }
        state.applied = LogIndex(last);
        Ok(())
    }
}

/// A running process.
struct Process {
    driver: Driver,
    writer: Writer<DiskStorage>,
    applier: Applier<Texts>,
}

/// Node 1, with a disk that survives its processes.
pub(crate) struct WholeNode {
    pub(crate) files: SimulatedFileSystem,
    process: Option<Process>,
    /// The messages that the node has sent.
    sent: Vec<Envelope>,
}

impl WholeNode {
    /// Creates one of three voters, with an empty disk and no texts.
    pub(crate) fn new(seed: u64) -> Self {
        let mut node = Self { files: SimulatedFileSystem::new(seed), process: None, sent: Vec::new() };
        node.start(&[1, 2, 3], &Texts::default()).unwrap();
        node
    }

    /// Starts the process with these `initial members` of the cluster and with `texts`.
    pub(crate) fn start(&mut self, initial_members: &[u64], texts: &Texts) -> Result<(), StartError> {
        // The earlier process has locked the directory.
        self.process = None;
        let logger = || Logger::root(Discard, o!());
        let initial_members = Membership::of_voters(initial_members.iter().copied().map(NodeId));
        let (segment_bytes, file_system) = (DiskOptions::SEGMENT_BYTES_MIN, Arc::new(self.files.clone()));
        let log = DiskLog::open(
            "/node/log",
            DiskOptions {
                segment_bytes,
                file_system,
                overrides: Overrides { log_seed: Some(7), ..Overrides::default() },
            },
            logger(),
        );
        let storage = log.unwrap().group(GroupId::MAIN, NodeId(1), initial_members).unwrap();
        let mut config = Config::new(NodeId(1), 1);
        config.applied = texts.state().applied;
        let (driver, writer, applier) =
            Driver::open(config, Options::default(), texts.clone(), storage, logger())?;
        self.process = Some(Process { driver, writer, applier });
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

    pub(crate) fn driver(&mut self) -> &mut Driver {
        &mut self.process.as_mut().unwrap().driver
    }

    /// Passes a message from another node to this one, without handling the next `Ready`.
    pub(crate) fn hear(&mut self, from: u64, term: u64, message: Message) {
        self.driver().on_message(envelope(from, 1, term, message)).unwrap();
    }

    /// Creates the jobs for everything that the node wants done, and executes none of them.
    pub(crate) fn handle_ready(&mut self) -> Result<(), StopReason> {
        let driver = &mut self.process.as_mut().unwrap().driver;
        while driver.has_work() {
            driver.run(&mut self.sent)?;
        }
        Ok(())
    }

    /// Executes all writes, with one sync. Entries for the state machine have to wait.
    pub(crate) fn write(&mut self) -> Result<(), StopReason> {
        self.handle_ready()?;
        let Process { driver, writer, .. } = self.process.as_mut().unwrap();
        let written = writer.run(driver.take_write_jobs())?;
        driver.on_written(written, &mut self.sent);
        Ok(())
    }

    /// Does everything that the node wants done.
    pub(crate) fn work(&mut self) -> Result<(), StopReason> {
        loop {
            self.write()?;
            let Process { driver, applier, .. } = self.process.as_mut().unwrap();
            let applied = applier.run(driver.take_apply_jobs())?;
            driver.on_applied(applied);
            if !driver.has_work() {
                return Ok(());
            }
        }
    }

    /// Returns what it has sent since the last call, with one line for each message.
    pub(crate) fn take_sent(&mut self) -> Vec<String> {
        self.sent.drain(..).map(|message| message.to_string()).collect()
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
    }
}
