//! A model node: the real core, its disk, and its in-flight writes.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_consensus::{
    Config, EntryId, Envelope, HardState, LogIndex, MemStorage, Message, NodeId, RawNode, Ready, StateRole,
    Storage, StorageWriter, Term, discard_logger,
};

use crate::Start;

/// The inputs of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Input {
    /// Its election timeout has passed.
    Timeout,
    /// A tick on a leader, which causes heartbeats.
    Heartbeat,
    /// A command of a client arrives.
    Propose(Bytes),
    /// A message arrives.
    Receive(Envelope),
    /// A message to this node was lost, and the transport has noticed it.
    Unreachable(NodeId),
    /// The oldest write is durable.
    FinishWrite,
    /// The process crashes, loses its unfinished writes, and starts again from its disk.
    Crash,
}

/// A bug injected outside the core, which the exploration must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Flaw {
    /// The storage reports a vote as durable while it is only cached, so votes are sent as early as
    /// rejections.
    ReportsVotesTooEarly,
    /// The storage reports every write as durable when it is only in the cache.
    ReportsTooEarly,
    /// The storage does not persist which candidate the node voted for.
    ForgetsVotes,
}

/// One entry, reduced to what matters here.
pub(crate) type Line = (EntryId, Bytes);

/// The visible state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct View {
    /// Its term.
    pub(crate) term: Term,
    /// Its role.
    pub(crate) role: StateRole,
    /// How many entries of its log are committed.
    pub(crate) commit: usize,
    /// Its log in memory.
    pub(crate) log: Vec<Line>,
    /// Its log as it would be after a crash.
    pub(crate) disk: Vec<Line>,
    /// Whether a write is not finished yet.
    pub(crate) is_writing: bool,
    /// Whether a crash would return the node to an earlier term.
    pub(crate) may_forget_term: bool,
}

/// A running node.
pub(crate) struct Node {
    id: NodeId,
    raw: RawNode,
    disk: MemStorage,
    /// With a flaw that reports writes too early, the core reads from this copy of the disk, which also has the
    /// unfinished writes. If it read from the disk, it would notice the flaw.
    cache: Option<MemStorage>,
    /// The hard state of the last write that had to be durable. A crash may lose everything after it.
    synced: HardState,
    /// The unfinished writes, oldest first.
    writes: VecDeque<Box<Ready>>,
    /// The votes in the current election, which the core does not show.
    ballot: Vec<(NodeId, bool)>,
    flaw: Option<Flaw>,
}

impl Node {
    /// Creates a node in its initial state.
    #[must_use]
    pub(crate) fn new(id: NodeId, start: Start, flaw: Option<Flaw>) -> Self {
        let disk = start.disk(id);
        let cache =
            matches!(flaw, Some(Flaw::ReportsVotesTooEarly | Flaw::ReportsTooEarly)).then(|| copy(&disk));
        let (raw, synced) = (core(id, cache.as_ref().unwrap_or(&disk)), disk.hard_state());
        Self { id, raw, disk, cache, synced, writes: VecDeque::new(), ballot: Vec::new(), flaw }
    }

    /// Passes an input to the node. Returns the messages that it sends.
    ///
    /// # Errors
    /// Describes what the core refuses. This never happens with correct nodes.
    pub(crate) fn take(&mut self, input: &Input) -> Result<Vec<Envelope>, String> {
        let mut sent = Vec::new();
        let before = (self.raw.role(), self.raw.status().hard_state.term);
        match input {
            // If this does not lead to an election, the timeout had no effect.
            Input::Timeout => drop(self.raw.campaign()),
            Input::Heartbeat => self.raw.tick(),
            Input::Propose(command) => drop(self.raw.propose(command.clone())),
            Input::Receive(envelope) => self.receive(envelope)?,
            Input::Unreachable(to) => self.raw.report_unreachable(*to),
            Input::FinishWrite => self.finish_write(&mut sent),
            Input::Crash => self.crash(),
        }
        if before != (self.raw.role(), self.raw.status().hard_state.term) {
            self.ballot.clear();
        }
        self.process_readys(&mut sent)?;
        Ok(sent)
    }

    fn receive(&mut self, envelope: &Envelope) -> Result<(), String> {
        if let Message::VoteResponse { granted, .. } = &envelope.message
            && self.raw.role() == StateRole::Candidate
            && self.ballot.iter().all(|(voter, _)| *voter != envelope.from)
        {
            self.ballot.push((envelope.from, *granted));
            self.ballot.sort_unstable();
        }
        self.raw.step(envelope.clone()).map_err(|error| error.to_string())
    }

    /// Handles the `Ready`s of the core. Writes that must be durable are queued. Messages that do not depend on them
    /// are sent, and committed entries are applied.
    fn process_readys(&mut self, sent: &mut Vec<Envelope>) -> Result<(), String> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready().map_err(|error| error.to_string())?;
            sent.append(&mut ready.messages);
            let applied = ready.committed_entries.last().and_then(|run| run.last_id());
            self.raw.advance_append_async(&ready);
            self.writes.push_back(ready);
            self.report_too_early();
            if let Some(id) = applied {
                self.raw.advance_apply_to(id.index);
            }
            // If a write does not have to be durable, it is finished before anything else happens.
            if self.writes.len() == 1 && !self.writes[0].must_sync {
                self.finish_write(sent);
            }
        }
        Ok(())
    }

    /// If there is a cache, puts the latest write into it, and may report the write as durable.
    fn report_too_early(&mut self) {
        let (Some(cache), Some(ready)) = (&mut self.cache, self.writes.back()) else { return };
        cache.stage(ready).expect("the write fits what the cache holds");
        if self.flaw == Some(Flaw::ReportsTooEarly)
            || self.writes.iter().all(|write| write.entries.is_empty())
        {
            self.raw.on_persist_ready(ready.number);
        }
    }

    fn finish_write(&mut self, sent: &mut Vec<Envelope>) {
        let Some(ready) = self.writes.pop_front() else { return };
        self.disk.stage(&ready).expect("the write fits what the disk holds");
        if ready.must_sync {
            self.synced = self.disk.hard_state();
        }
        if self.flaw == Some(Flaw::ForgetsVotes) {
            self.synced.vote = None;
        }
        self.raw.on_persist_ready(ready.number);
        sent.extend(self.raw.persisted_messages());
    }

    fn crash(&mut self) {
        self.writes.clear();
        self.ballot.clear();
        self.disk.set_hard_state(self.synced);
        self.cache = self.cache.take().map(|_| copy(&self.disk));
        self.raw = core(self.id, self.cache.as_ref().unwrap_or(&self.disk));
    }

    /// Returns the visible state.
    #[must_use]
    pub(crate) fn view(&self) -> View {
        let status = self.raw.status();
        let disk = lines(&self.disk);
        let mut log = disk.clone();
        for entry in self.writes.iter().flat_map(|ready| &ready.entries).flat_map(|run| run.iter()) {
            log.truncate(position(entry.id.index.previous()));
            log.push((entry.id, entry.data().clone()));
        }
        View {
            term: status.hard_state.term,
            role: status.role,
            commit: position(status.hard_state.commit),
            log,
            disk,
            is_writing: !self.writes.is_empty(),
            may_forget_term: status.hard_state.term > self.synced.term,
        }
    }

    /// Returns everything that influences the future of this node. Two nodes with the same key behave in the same way.
    ///
    /// The other fields of the core follow from these, or are not used here. There are no timers except for those of
    /// the schedule, no reads, no forwarding, no transfers of leadership, and no changes of membership.
    ///
    /// This uses up the node, because the core shows the messages that it holds back only when their writes finish.
    #[must_use]
    pub(crate) fn into_key(mut self) -> String {
        let mut status = self.raw.status();
        status.ignored = 0;
        let disk = (lines(&self.disk), self.disk.hard_state(), self.synced);
        let mut writes = Vec::new();
        while let Some(ready) = self.writes.front() {
            let (write, mut held) = ((ready.entries.clone(), ready.hard_state, ready.must_sync), Vec::new());
            self.finish_write(&mut held);
            writes.push((write, held));
        }
        format!("{status:?} {disk:?} {writes:?} {:?}", self.ballot)
    }
}

fn copy(disk: &MemStorage) -> MemStorage {
    let copy = MemStorage::with_voters(crate::cluster::NODES);
    // This fails only if the log is empty.
    if let Ok(entries) = disk.entries(LogIndex(1), disk.last_index().expect("memory can be read"), usize::MAX)
    {
        copy.append(&entries).expect("the log begins at index 1");
    }
    copy.set_hard_state(disk.hard_state());
    copy
}

fn core(id: NodeId, disk: &MemStorage) -> RawNode {
    let mut config = Config::new(id);
    // The schedule decides which nodes campaign and when, and whether a node is considered unreachable.
    config.pre_vote = false;
    config.check_quorum = false;
    config.election_ticks = 1 << 20;
    config.forward_proposals = false;
    // With a single entry in each append, there are more possible orders.
    config.max_message_bytes = 0;
    RawNode::with_seed(config, disk.clone(), discard_logger(), id.0).expect("a crash leaves a sound disk")
}

fn lines(disk: &MemStorage) -> Vec<Line> {
    let last = disk.last_index().expect("memory can be read");
    if last == LogIndex::ZERO {
        return Vec::new();
    }
    let entries = disk.entries(LogIndex(1), last, usize::MAX).expect("nothing is ever compacted");
    entries.iter().map(|entry| (entry.id, entry.data().clone())).collect()
}

fn position(index: LogIndex) -> usize {
    usize::try_from(index.0).expect("logs are short")
}
