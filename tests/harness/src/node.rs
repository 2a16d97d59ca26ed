//! One node with its disk and its state machine, and the effect of a crash on them.

use std::collections::VecDeque;

use quorate_consensus::{
    ConfChange, Config, Entries, Entry, EntryKind, Envelope, Forward, HardState, LogIndex, MemStorage,
    Membership, NodeId, RawNode, Read, Ready, Snapshot, StateRole, Status, Storage, StorageWriter, Transfer,
};
use slog::{Discard, Logger, o};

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

/// When a pipelined node puts a change of membership in effect. `docs/ready.md` allows both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeTiming {
    /// When the state machine applies the entry.
    OnApply,
    /// As soon as a `Ready` hands the entry out, as the runtime does.
    OnReady,
}

/// One node. Its disk survives crashes, and unfinished writes do not.
pub struct Node {
    config: Config,
    io_mode: IoMode,
    raw: Option<RawNode>,
    disk: MemStorage,
    /// The hard state of the last write that had to be durable. A crash may lose everything after it.
    synced: HardState,
    lives: u64,
    writes: VecDeque<Box<Ready>>,
    /// The writes that are on the disk, and that the core was not told about yet.
    unreported_writes: VecDeque<Box<Ready>>,
    written: u64,
    applies: VecDeque<Apply>,
    /// The last entry that the state machine has applied, if the core was not told about it yet.
    unreported_apply: Option<LogIndex>,
    change_timing: ChangeTiming,
    /// The results of the changes that are in effect, and whose entries the state machine has not applied yet.
    early_changes: VecDeque<Option<Membership>>,
    /// The last entry that was searched for a change when it was handed out.
    searched: LogIndex,
    /// The state machine.
    pub machine: Machine,
    /// The membership when the disk was new. Together with it, the one after the last entry that the state machine has
    /// applied.
    bootstrap: Membership,
    membership: Membership,
    /// The reads that have ended, in order.
    pub reads: Vec<Read>,
    /// The results of forwarded proposals, in order.
    pub forwards: Vec<Forward>,
    /// The results of transfers of leadership, in order.
    pub transfers: Vec<Transfer>,
}

impl Node {
    /// Creates a node that starts with the contents of `disk`.
    ///
    /// # Panics
    /// Panics if the core refuses it.
    #[must_use]
    pub fn new(config: Config, disk: MemStorage, io_mode: IoMode) -> Self {
        let bootstrap = disk.initial_state().expect("memory can be read").membership;
        let mut node = Self {
            membership: bootstrap.clone(),
            bootstrap,
            synced: disk.hard_state(),
            config,
            io_mode,
            raw: None,
            disk,
            lives: 0,
            writes: VecDeque::new(),
            unreported_writes: VecDeque::new(),
            written: 0,
            applies: VecDeque::new(),
            unreported_apply: None,
            change_timing: ChangeTiming::OnApply,
            early_changes: VecDeque::new(),
            searched: LogIndex::ZERO,
            machine: Machine::default(),
            reads: Vec::new(),
            forwards: Vec::new(),
            transfers: Vec::new(),
        };
        node.restart();
        node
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

    /// Returns the membership after the last entry that the state machine has applied. A restart finds it together with
    /// the state.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns whether it is configured to refuse votes while it has a leader.
    #[must_use]
    pub fn checks_quorum(&self) -> bool {
        self.config.check_quorum
    }

    /// Returns the membership when the disk was new.
    #[must_use]
    pub fn bootstrap(&self) -> &Membership {
        &self.bootstrap
    }

    /// Sets whether the node is pipelined from now on.
    ///
    /// # Panics
    /// Panics if there are unfinished jobs.
    pub fn set_io_mode(&mut self, io_mode: IoMode) {
        assert!(!self.is_busy(), "the pace changes between Readys");
        self.io_mode = io_mode;
    }

    /// Sets when the node puts changes of membership in effect while it is pipelined.
    ///
    /// # Panics
    /// Panics if there are unfinished jobs.
    pub fn set_change_timing(&mut self, timing: ChangeTiming) {
        assert!(!self.is_busy(), "the timing changes between Readys");
        self.change_timing = timing;
    }

    /// Returns the last entry up to which all changes of membership were passed to the core.
    #[must_use]
    pub fn changes_applied(&self) -> LogIndex {
        self.searched.max(self.machine.index())
    }

    /// Returns [`RawNode::settled`], or 0 if the node is down.
    #[must_use]
    pub fn settled(&self) -> LogIndex {
        self.raw.as_ref().map_or(LogIndex::ZERO, RawNode::settled)
    }

    /// Returns the commit index that the node would know after a crash.
    #[must_use]
    pub fn durable_commit(&self) -> LogIndex {
        let snapshot = Storage::snapshot(&self.disk).map_or(LogIndex::ZERO, |snapshot| snapshot.last.index);
        self.synced.commit.max(snapshot)
    }

    /// Takes one `Ready` and handles it as far as the pace allows. Returns the messages that can be sent now, or `None`
    /// if there is no `Ready`.
    ///
    /// # Panics
    /// Panics if the core cannot read its log, or if a write is refused.
    pub fn take_ready(&mut self, mut observe: impl FnMut(&Ready)) -> Option<Vec<Envelope>> {
        let raw = self.raw.as_mut()?;
        if !raw.has_ready() {
            return None;
        }
        let mut ready = raw.ready().expect("the log can be read");
        observe(&ready);
        // These are steps 1 to 6 in the documentation of `Ready`. If the node is pipelined, writes and applies are
        // queued.
        let mut sent = std::mem::take(&mut ready.messages);
        self.reads.append(&mut ready.reads);
        self.forwards.append(&mut ready.forwards);
        self.transfers.append(&mut ready.transfers);
        match self.io_mode {
            IoMode::AtOnce => {
                sent.append(&mut ready.messages_after_write);
                self.write(&ready);
                self.applies.extend(ready.snapshot.clone().map(Apply::Restore));
                self.applies.extend(ready.committed_entries.iter().cloned().map(Apply::Entries));
                while self.apply_next(usize::MAX).is_some() {}
                self.written = ready.number;
                self.raw().advance(ready);
            }
            IoMode::OnRequest => {
                if self.change_timing == ChangeTiming::OnReady {
                    ready.committed_entries.iter().flatten().for_each(|entry| self.change_early(entry));
                }
                self.applies.extend(ready.committed_entries.drain(..).map(Apply::Entries));
                self.writes.push_back(ready);
            }
        }
        Some(sent)
    }

    fn write(&mut self, ready: &Ready) {
        self.disk.write(ready).expect("the write fits what the disk holds");
        if ready.must_sync {
            self.synced = self.disk.hard_state();
        }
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
            self.unreported_writes.push_back(ready);
        }
    }

    /// Reports the oldest `count` writes that were executed, with one call. Returns the messages that waited for
    /// them.
    pub fn report_writes(&mut self, count: usize) -> Vec<Envelope> {
        let finished: Vec<_> =
            self.unreported_writes.drain(..count.min(self.unreported_writes.len())).collect();
        let Some(last) = finished.last() else { return Vec::new() };
        let number = last.number;
        let mut sent = Vec::new();
        for mut ready in finished {
            self.applies.extend(ready.snapshot.take().map(Apply::Restore));
            sent.append(&mut ready.messages_after_write);
        }
        self.written = number;
        self.raw().on_written(number);
        sent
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
        self.unreported_apply = self.apply_next(max_entries).or(self.unreported_apply);
    }

    /// Tells the core how far the state machine has come.
    pub fn report_applied(&mut self) {
        if let Some(index) = self.unreported_apply.take() {
            self.raw().on_applied(index);
        }
    }

    fn apply_next(&mut self, max_entries: usize) -> Option<LogIndex> {
        match self.applies.pop_front()? {
            Apply::Restore(snapshot) => {
                self.machine.restore(&snapshot);
                self.membership = snapshot.membership;
            }
            Apply::Entries(entries) => {
                entries.iter().take(max_entries).for_each(|entry| self.apply(entry));
                let next = self.machine.index().next();
                if let Some(last) = entries.last_id().map(|id| id.index).filter(|last| *last >= next) {
                    self.applies.push_front(Apply::Entries(entries.slice(next, last)));
                }
            }
        }
        Some(self.machine.index())
    }

    fn apply(&mut self, entry: &Entry) {
        self.machine.apply(entry);
        if entry.kind() == EntryKind::ConfChange
            && let Some(membership) = self.early_changes.pop_front().unwrap_or_else(|| self.change(entry))
        {
            self.membership = membership;
        }
    }

    fn change_early(&mut self, entry: &Entry) {
        self.searched = entry.id.index;
        if entry.kind() == EntryKind::ConfChange {
            let membership = self.change(entry);
            self.early_changes.push_back(membership);
        }
    }

    /// Puts the change in `entry` in effect. Returns `None` for an invalid change, which has no effect on any node.
    fn change(&mut self, entry: &Entry) -> Option<Membership> {
        self.raw().apply_conf_change(&ConfChange::from_data(entry.data())?).ok()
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
        self.early_changes.clear();
        self.searched = LogIndex::ZERO;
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

    /// Restarts the node. The state machine was only in memory, so it is restored from the snapshot.
    ///
    /// # Panics
    /// Panics if the core refuses the contents of the disk.
    pub fn restart(&mut self) {
        self.machine = Machine::default();
        self.membership = self.bootstrap.clone();
        self.restart_with_machine();
    }

    /// Restarts the node with a durable state machine, which still has everything that it had applied.
    ///
    /// # Panics
    /// Panics if the core refuses the contents of the disk.
    pub fn restart_with_machine(&mut self) {
        let snapshot = Storage::snapshot(&self.disk).ok();
        if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.last.index > self.machine.index()) {
            self.machine.restore(&snapshot);
            self.membership = snapshot.membership;
        }
        self.disk.set_membership(self.membership.clone());
        self.lives += 1;
        let mut config = self.config.clone();
        // Each start uses another seed.
        config.seed = config.seed.wrapping_add(self.lives.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        config.applied = self.machine.index();
        let logger = Logger::root(Discard, o!());
        self.raw =
            Some(RawNode::new(config, self.disk.clone(), logger).expect("a crash leaves a sound disk"));
    }

    /// Takes a snapshot of the state machine, and removes the entries that it contains, except for the last `keep`.
    ///
    /// # Panics
    /// Panics if the disk refuses it.
    pub fn compact(&mut self, keep: u64) {
        let last = self.machine.last();
        let held = Storage::snapshot(&self.disk).ok().map(|snapshot| snapshot.last.index);
        if last.index > held.unwrap_or_default() {
            let membership = self.membership.clone();
            let snapshot = Snapshot { last, membership, data: self.machine.to_bytes().into() };
            self.disk.compact(snapshot, keep).expect("the disk takes a newer snapshot");
        }
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.id
    }
}
