//! One node: the real core, its disk, and its unfinished writes.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_consensus::{
    Config, EntryId, Envelope, HardState, LogIndex, MemStorage, Message, NodeId, RawNode, Ready, StateRole,
    Storage, StorageWriter, Term,
};
use slog::{Discard, Logger, o};

use crate::Start;

/// The inputs of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Input {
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

/// A bug around the core, which the exploration must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Flaw {
    /// Votes and acknowledgements are sent before they are durable.
    SendsBeforeWriting,
    /// The core is told that a write is durable when it has only begun.
    ReportsTooEarly,
    /// A vote is stored without the candidate.
    ForgetsVotes,
}

/// One entry, reduced to what matters here.
pub type Line = (EntryId, Bytes);

/// The visible state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    /// Its term.
    pub term: Term,
    /// Its role.
    pub role: StateRole,
    /// How many entries of its log are committed.
    pub commit: usize,
    /// Its log in memory.
    pub log: Vec<Line>,
    /// Its log as it would be after a crash.
    pub disk: Vec<Line>,
    /// Whether a write is not finished yet.
    pub is_writing: bool,
    /// Whether a crash would return the node to an earlier term.
    pub may_forget_term: bool,
}

/// A running node.
pub struct Node {
    id: NodeId,
    raw: RawNode,
    disk: MemStorage,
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
    pub fn new(id: NodeId, start: Start, flaw: Option<Flaw>) -> Self {
        let disk = start.disk(id);
        let (raw, synced) = (core(id, &disk), disk.hard_state());
        Self { id, raw, disk, synced, writes: VecDeque::new(), ballot: Vec::new(), flaw }
    }

    /// Passes an input to the node. Returns the messages that it sends.
    ///
    /// # Errors
    /// Describes what the core refuses. This never happens with correct nodes.
    pub fn take(&mut self, input: &Input) -> Result<Vec<Envelope>, String> {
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
        self.carry_out(&mut sent)?;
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
    fn carry_out(&mut self, sent: &mut Vec<Envelope>) -> Result<(), String> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready().map_err(|error| error.to_string())?;
            sent.append(&mut ready.messages);
            let applied = ready.committed_entries.last().and_then(|run| run.last_id());
            match self.flaw {
                Some(Flaw::SendsBeforeWriting) => sent.append(&mut ready.messages_after_write),
                Some(Flaw::ReportsTooEarly) => self.raw.on_written(ready.number),
                Some(Flaw::ForgetsVotes) | None => {}
            }
            self.writes.push_back(ready);
            if let Some(id) = applied {
                self.raw.on_applied(id.index);
            }
            // If a write does not have to be durable, it is finished before anything else happens.
            if self.writes.len() == 1 && !self.writes[0].must_sync {
                self.finish_write(sent);
            }
        }
        Ok(())
    }

    fn finish_write(&mut self, sent: &mut Vec<Envelope>) {
        let Some(mut ready) = self.writes.pop_front() else { return };
        if self.flaw == Some(Flaw::ForgetsVotes)
            && let Some(hard_state) = &mut ready.hard_state
        {
            hard_state.vote = None;
        }
        self.disk.stage(&ready).expect("the write fits what the disk holds");
        if ready.must_sync {
            self.synced = self.disk.hard_state();
        }
        sent.append(&mut ready.messages_after_write);
        self.raw.on_written(ready.number);
    }

    fn crash(&mut self) {
        self.writes.clear();
        self.ballot.clear();
        self.disk.set_hard_state(self.synced);
        self.raw = core(self.id, &self.disk);
    }

    /// Returns the visible state.
    #[must_use]
    pub fn view(&self) -> View {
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
    #[must_use]
    pub fn key(&self) -> String {
        let mut status = self.raw.status();
        status.ignored = 0;
        let writes: Vec<_> = self
            .writes
            .iter()
            .map(|ready| (&ready.entries, ready.hard_state, ready.must_sync, &ready.messages_after_write))
            .collect();
        let disk = (lines(&self.disk), self.disk.hard_state(), self.synced);
        format!("{status:?} {disk:?} {writes:?} {:?}", self.ballot)
    }
}

fn core(id: NodeId, disk: &MemStorage) -> RawNode {
    let mut config = Config::new(id, id.0);
    // The schedule decides which nodes campaign and when, and whether a node is considered unreachable.
    config.pre_vote = false;
    config.check_quorum = false;
    config.election_ticks = 1 << 20;
    config.write_stall_ticks = 1 << 20;
    config.forward_proposals = false;
    // With a single entry in each append, there are more possible orders.
    config.max_message_bytes = 0;
    RawNode::new(config, disk.clone(), Logger::root(Discard, o!())).expect("a crash leaves a sound disk")
}

fn lines(disk: &MemStorage) -> Vec<Line> {
    let last = Storage::last_index(disk).expect("memory can be read");
    if last == LogIndex::ZERO {
        return Vec::new();
    }
    let entries = disk.entries(LogIndex(1), last, usize::MAX).expect("nothing is ever compacted");
    entries.iter().map(|entry| (entry.id, entry.data().clone())).collect()
}

fn position(index: LogIndex) -> usize {
    usize::try_from(index.0).expect("logs are short")
}
