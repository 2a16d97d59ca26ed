//! A node with its disk and state machine, including crash simulation.

use std::collections::{BTreeMap, VecDeque};

use quorate_consensus::{
    Config, Entries, EntryKind, Envelope, Forward, HardState, LogIndex, MemStorage, Membership, NodeId,
    RawNode, Read, ReadOutcome, Ready, ReadyError, Snapshot, StateRole, Status, Storage, StorageWriter,
    Transfer, Verification, discard_logger,
};
use slog::Logger;

use crate::Machine;

/// When a node finishes its writes and applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoMode {
    /// It completes each `Ready`, and then calls `advance`.
    AtOnce,
    /// The writes are pipelined. The test finishes them with [`Node::finish_write`] and [`Node::finish_apply`].
    OnRequest,
}

/// A job that waits for the state machine.
#[derive(Debug)]
enum Apply {
    Restore(Box<Snapshot>),
    Entries(Entries),
}

/// A part of the work in a `Ready`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Task {
    /// Write the snapshot, the entries and the hard state.
    Write,
    /// Restore the state machine, and apply the committed entries.
    Apply,
    /// Answer the reads.
    Read,
}

/// One node. Its disk survives crashes, and unfinished writes do not.
pub struct Node {
    config: Config,
    /// The value from which each start derives its seed.
    seed: u64,
    io_mode: IoMode,
    /// The order of the work with [`IoMode::AtOnce`].
    pub order: [Task; 3],
    /// Whether the node calls [`RawNode::persisted_messages`], or leaves these messages to the next `Ready`.
    pub takes_persisted_messages: bool,
    /// Whether a pipelined node reports only writes with `must_sync`.
    pub reports_only_syncs: bool,
    /// Whether a pipelined node reports only commands and restores as applied.
    pub reports_only_commands: bool,
    raw: Option<RawNode>,
    disk: MemStorage,
    /// The hard state of the last write that had to be durable. A crash may lose everything after it.
    synced: HardState,
    lives: u64,
    writes: VecDeque<Box<Ready>>,
    /// The writes that are on the disk, and that the core was not told about yet.
    unreported_writes: VecDeque<u64>,
    written: u64,
    applies: VecDeque<Apply>,
    /// The last entry that the state machine has applied, if the core was not told about it yet.
    unreported_apply: Option<LogIndex>,
    /// The last entry that the state machine has, or that waits for it in `applies`.
    dispatched: LogIndex,
    /// The state machine.
    pub machine: Machine,
    /// The membership when the disk was new.
    bootstrap: Membership,
    /// The memberships that the core has reported since the last start, by the entry from which they hold.
    memberships: BTreeMap<LogIndex, Membership>,
    /// The reads that have ended, in order.
    pub reads: Vec<Read>,
    /// The answers to `verify_leader`.
    pub verifications: Vec<Verification>,
    /// The results of forwarded proposals, in order.
    pub forwards: Vec<Forward>,
    /// The results of leadership transfers, in order.
    pub transfers: Vec<Transfer>,
}

impl Node {
    /// Creates a node that starts with the contents of `disk`. Its seed is its id.
    ///
    /// # Panics
    /// Panics if the core rejects it.
    #[must_use]
    pub fn new(config: Config, disk: MemStorage, io_mode: IoMode) -> Self {
        let mut node = Self {
            bootstrap: disk.initial_state().expect("memory can be read").membership,
            memberships: BTreeMap::new(),
            synced: disk.hard_state(),
            seed: config.id.0,
            config,
            io_mode,
            order: [Task::Write, Task::Apply, Task::Read],
            takes_persisted_messages: true,
            reports_only_syncs: false,
            reports_only_commands: false,
            raw: None,
            disk,
            lives: 0,
            writes: VecDeque::new(),
            unreported_writes: VecDeque::new(),
            written: 0,
            applies: VecDeque::new(),
            unreported_apply: None,
            dispatched: LogIndex::ZERO,
            machine: Machine::default(),
            reads: Vec::new(),
            verifications: Vec::new(),
            forwards: Vec::new(),
            transfers: Vec::new(),
        };
        node.restart();
        node
    }

    /// Gives a new node another seed.
    #[must_use]
    pub fn with_seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self.lives = 0;
        self.restart();
        self
    }

    /// Returns the core.
    ///
    /// # Panics
    /// Panics if the node is down.
    pub fn raw(&mut self) -> &mut RawNode {
        self.raw.as_mut().expect("the node is up")
    }

    /// Returns the status of the core.
    ///
    /// # Panics
    /// Panics if the node is down.
    #[must_use]
    pub fn status(&self) -> Status {
        self.raw.as_ref().expect("the node is up").status()
    }

    /// Returns whether it is running.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.raw.is_some()
    }

    /// Returns whether it is running and is a leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.raw.as_ref().is_some_and(|raw| raw.role() == StateRole::Leader)
    }

    /// Returns its disk.
    #[must_use]
    pub fn disk(&self) -> &MemStorage {
        &self.disk
    }

    /// Returns the membership after the last entry that the state machine has applied, unless the node does not know it.
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        let (_, membership) = self.memberships.range(..=self.machine.index()).next_back()?;
        (*membership != Membership::default()).then_some(membership)
    }

    /// Returns the state after the entry at `index`, which is computed from the snapshot and the log on its disk.
    ///
    /// # Panics
    /// Panics if the disk does not have these entries.
    #[must_use]
    pub fn machine_at(&self, index: LogIndex) -> Machine {
        let mut machine = Machine::default();
        if let Some(snapshot) = self.disk.snapshot().unwrap() {
            assert!(snapshot.last.index <= index, "entry {index} is compacted");
            machine.restore(&snapshot);
        }
        if machine.index() < index {
            let entries = self.disk.entries(machine.index().next(), index, usize::MAX).unwrap();
            entries.iter().for_each(|entry| machine.apply(entry));
        }
        machine
    }

    /// Returns its configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns when it finishes its writes and applies.
    #[must_use]
    pub fn io_mode(&self) -> IoMode {
        self.io_mode
    }

    /// Sets whether the node is pipelined from now on.
    ///
    /// # Panics
    /// Panics if there are unfinished jobs.
    pub fn set_io_mode(&mut self, io_mode: IoMode) {
        assert!(!self.is_busy(), "cannot change the I/O mode while work is pending");
        self.io_mode = io_mode;
    }

    /// Returns the last entry up to which the core has put all membership changes in effect.
    #[must_use]
    pub fn changes_applied(&self) -> LogIndex {
        self.memberships.keys().copied().fold(self.dispatched, LogIndex::max)
    }

    /// Returns [`RawNode::settled`], or 0 if the node is down.
    #[must_use]
    pub fn settled(&self) -> LogIndex {
        self.raw.as_ref().map_or(LogIndex::ZERO, RawNode::settled)
    }

    /// Returns the commit index that the node would know after a crash.
    #[must_use]
    pub fn durable_commit(&self) -> LogIndex {
        self.synced.commit.max(self.snapshot_index())
    }

    /// Returns the last entry of the snapshot on its disk, or 0 if there is none.
    #[must_use]
    pub fn snapshot_index(&self) -> LogIndex {
        self.disk.initial_state().map(|state| state.snapshot_index).unwrap_or_default()
    }

    /// Takes one `Ready` and processes it as far as the node's [`IoMode`] allows. Returns the messages that
    /// can be sent now, or `None` if there is no `Ready`.
    ///
    /// # Panics
    /// Panics if the core cannot read its log, if a write is rejected, or if a read comes before its entries.
    pub fn take_ready(&mut self, observe: impl FnMut(&Ready)) -> Option<Vec<Envelope>> {
        self.try_take_ready(self.io_mode, observe).expect("the log can be read")
    }

    /// Like [`take_ready`](Self::take_ready), but uses `io_mode` for this `Ready`.
    ///
    /// # Errors
    /// Returns the error of [`RawNode::ready`].
    pub fn try_take_ready(
        &mut self,
        io_mode: IoMode,
        mut observe: impl FnMut(&Ready),
    ) -> Result<Option<Vec<Envelope>>, ReadyError> {
        if !self.raw.as_ref().is_some_and(RawNode::has_ready) {
            return Ok(None);
        }
        let mut ready = self.raw().ready()?;
        observe(&ready);
        let mut sent = std::mem::take(&mut ready.messages);
        self.forwards.append(&mut ready.forwards);
        self.transfers.append(&mut ready.transfers);
        if io_mode == IoMode::OnRequest {
            self.answer_reads(&ready, self.dispatched);
            self.queue_applies(&mut ready);
            self.raw().advance_append_async(&ready);
            self.writes.push_back(ready);
            sent.extend(self.persisted_messages());
            return Ok(Some(sent));
        }
        // `advance` also reports the work of all earlier `Ready`s.
        self.write_without_report(usize::MAX);
        self.unreported_writes.clear();
        self.apply_all();
        for task in self.order {
            match task {
                Task::Write => self.write(&ready),
                Task::Apply => {
                    self.queue_applies(&mut ready);
                    self.apply_all();
                }
                Task::Read => self.answer_reads(&ready, self.machine.index()),
            }
        }
        self.written = ready.number;
        self.raw().advance(ready);
        sent.extend(self.persisted_messages());
        Ok(Some(sent))
    }

    /// Answers the reads from a state that has the entries up to `state`.
    fn answer_reads(&mut self, ready: &Ready, state: LogIndex) {
        for read in &ready.reads {
            let is_early = matches!(read.outcome, ReadOutcome::At(index) if index > state);
            assert!(!is_early, "{} answers {read:?} from the state at {state}", self.id());
            self.reads.push(*read);
        }
        self.verifications.extend(&ready.verifications);
    }

    fn queue_applies(&mut self, ready: &mut Ready) {
        if let Some(snapshot) = ready.restore.take() {
            self.dispatched = snapshot.last.index;
            self.memberships.insert(snapshot.last.index, snapshot.membership.clone());
            self.applies.push_back(Apply::Restore(snapshot));
        }
        let changes = ready.conf_changes.drain(..);
        self.memberships.extend(changes.filter_map(|change| Some((change.id.index, change.result.ok()?))));
        for entries in ready.committed_entries.drain(..) {
            self.dispatched = entries.last_id().expect("a run has entries").index;
            self.applies.push_back(Apply::Entries(entries));
        }
    }

    fn persisted_messages(&mut self) -> Vec<Envelope> {
        if self.takes_persisted_messages { self.raw().persisted_messages().collect() } else { Vec::new() }
    }

    fn write(&mut self, ready: &Ready) {
        self.disk.write(ready).expect("the write fits what the disk holds");
        if ready.must_sync {
            self.sync();
        }
    }

    /// Makes all finished writes durable, including those that did not have to be.
    pub fn sync(&mut self) {
        self.synced = self.disk.hard_state();
    }

    /// Finishes the oldest write. Returns the messages that waited for it.
    pub fn finish_write(&mut self) -> Vec<Envelope> {
        self.finish_writes(1)
    }

    /// Finishes the oldest `count` writes, and reports them together. Returns the messages that waited for them.
    pub fn finish_writes(&mut self, count: usize) -> Vec<Envelope> {
        self.write_without_report(count);
        self.report_writes(usize::MAX)
    }

    /// Executes the oldest `count` writes, and does not tell the core yet.
    pub fn write_without_report(&mut self, count: usize) {
        for _ in 0..count {
            let Some(ready) = self.writes.pop_front() else { return };
            self.write(&ready);
            if ready.must_sync || !self.reports_only_syncs {
                self.unreported_writes.push_back(ready.number);
            }
        }
    }

    /// Reports the oldest `count` writes that were executed, with one call. Returns the messages that waited for
    /// them.
    pub fn report_writes(&mut self, count: usize) -> Vec<Envelope> {
        let count = count.min(self.unreported_writes.len());
        let Some(number) = self.unreported_writes.drain(..count).next_back() else { return Vec::new() };
        self.written = number;
        self.raw().on_persist_ready(number);
        self.persisted_messages()
    }

    /// Returns the number of the last write that was reported as finished since the last start.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Finishes the next job of the state machine.
    pub fn finish_apply(&mut self) {
        self.finish_applies(1);
    }

    /// Finishes the next `count` jobs of the state machine, and reports them together.
    pub fn finish_applies(&mut self, count: usize) {
        (0..count).for_each(|_| self.apply_without_report(usize::MAX));
        self.report_applied();
    }

    /// Executes the next job of the state machine, or its first `max_entries` entries, and does not tell the core
    /// yet.
    pub fn apply_without_report(&mut self, max_entries: usize) {
        match self.applies.pop_front() {
            Some(Apply::Restore(snapshot)) => {
                self.machine.restore(&snapshot);
                self.unreported_apply = Some(snapshot.last.index);
            }
            Some(Apply::Entries(entries)) => {
                for entry in entries.iter().take(max_entries) {
                    self.machine.apply(entry);
                    if entry.kind() == EntryKind::Normal || !self.reports_only_commands {
                        self.unreported_apply = Some(entry.id.index);
                    }
                }
                let next = self.machine.index().next();
                if let Some(last) = entries.last_id().map(|id| id.index).filter(|last| *last >= next) {
                    self.applies.push_front(Apply::Entries(entries.slice(next, last)));
                }
            }
            None => {}
        }
    }

    /// Tells the core how far the state machine has come.
    pub fn report_applied(&mut self) {
        if let Some(index) = self.unreported_apply.take() {
            self.raw().advance_apply_to(index);
        }
    }

    /// Executes all jobs of the state machine, and leaves the report to `advance`.
    fn apply_all(&mut self) {
        while !self.applies.is_empty() {
            self.apply_without_report(usize::MAX);
        }
        self.unreported_apply = None;
    }

    /// Returns how many writes are not finished.
    #[must_use]
    pub fn waiting_writes(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether an unfinished write needs an fsync.
    #[must_use]
    pub fn waits_for_sync(&self) -> bool {
        self.writes.iter().any(|ready| ready.must_sync)
    }

    /// Returns how many jobs of the state machine are not finished.
    #[must_use]
    pub fn waiting_applies(&self) -> usize {
        self.applies.len()
    }

    /// Returns whether there are unfinished jobs of the disk or the state machine.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let has_reports = !self.unreported_writes.is_empty() || self.unreported_apply.is_some();
        !self.writes.is_empty() || !self.applies.is_empty() || has_reports
    }

    /// Crashes the process. Unfinished writes are lost, and so is everything that did not have to be durable.
    pub fn crash(&mut self) {
        self.raw = None;
        self.writes.clear();
        self.unreported_writes.clear();
        self.written = 0;
        self.applies.clear();
        self.unreported_apply = None;
        self.disk.set_hard_state(self.synced);
        self.reads.clear();
        self.forwards.clear();
        self.transfers.clear();
    }

    /// Crashes the process and removes its disk. The node starts again as a new one.
    pub fn wipe(&mut self) {
        self.crash();
        self.disk = MemStorage::with_membership(self.bootstrap.clone());
        self.synced = HardState::default();
    }

    /// Restarts the node. The state machine was only in memory, so it begins empty.
    ///
    /// # Panics
    /// Panics if the core rejects the contents of the disk.
    pub fn restart(&mut self) {
        self.machine = Machine::default();
        self.restart_with_machine();
    }

    /// Restarts the node with a durable state machine, which has the state in [`machine`](Self::machine).
    ///
    /// # Panics
    /// Panics if the core rejects the contents of the disk.
    pub fn restart_with_machine(&mut self) {
        self.lives += 1;
        // Each start uses another seed.
        let seed = self.seed.wrapping_add(self.lives.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.restart_with_logger(seed, discard_logger());
    }

    /// Like [`restart_with_machine`](Self::restart_with_machine), but with the given seed and logger.
    ///
    /// # Panics
    /// Panics if the core rejects the contents of the disk.
    pub fn restart_with_logger(&mut self, seed: u64, logger: Logger) {
        let config = Config { applied: self.machine.index(), ..self.config.clone() };
        let raw = RawNode::with_seed(config, self.disk.clone(), logger, seed).expect("the disk is sound");
        self.dispatched = self.machine.index();
        self.memberships = [(self.dispatched.max(self.snapshot_index()), raw.membership().clone())].into();
        self.raw = Some(raw);
    }

    /// Takes a snapshot of the state machine, and removes the entries that it contains, except for the last `keep`.
    ///
    /// # Panics
    /// Panics if the disk rejects it.
    pub fn compact(&mut self, keep: u64) {
        let (last, data) = (self.machine.last(), self.machine.to_bytes());
        let Some(raw) = &self.raw else { return };
        if let Some(snapshot) = raw.create_snapshot(last.index, data).unwrap() {
            self.disk.compact(snapshot, keep).expect("the disk takes a newer snapshot");
        }
    }

    /// Like [`compact`](Self::compact), but snapshots the state as of `index`, which may be older than the
    /// current state.
    ///
    /// # Panics
    /// Panics if the node has not applied this entry, or if the disk rejects the snapshot.
    pub fn compact_to(&mut self, index: LogIndex, keep: u64) {
        assert!(index <= self.machine.index(), "entry {index} is not applied");
        let machine = self.machine_at(index);
        let (_, membership) = self.memberships.range(..=index).next_back().expect("the membership is known");
        let (last, membership, data) = (machine.last(), membership.clone(), machine.to_bytes().into());
        self.disk
            .compact(Snapshot { last, membership, data }, keep)
            .expect("the disk takes a newer snapshot");
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.id
    }
}
