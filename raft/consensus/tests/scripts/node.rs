//! One node with its disk and its state machine, and how it executes a Ready.
//!
//! This is not a `harness::Node`, because scripts print every step within a Ready, and need a state machine that keeps
//! its commands in snapshots and can go back to an earlier entry.

use std::collections::VecDeque;

use quorate_consensus::{
    Config, Entries, EntryKind, Envelope, ForwardOutcome, LogIndex, MemStorage, Membership, NodeId, RawNode,
    ReadOutcome, Ready, Snapshot, Storage, StorageWriter, Term,
};

use crate::{
    arguments::Refusal,
    membership,
    output::{Decisions, Journal},
    show,
    state_machine::Machine,
};

pub(crate) struct Server {
    pub(crate) config: Config,
    pub(crate) storage: MemStorage,
    decisions: Decisions,
    journal: Journal,
    /// What a new disk holds.
    initial_members: Membership,
    raw: Option<RawNode>,
    /// It writes and applies only when the script says so.
    pub(crate) is_slow: bool,
    writes: VecDeque<Box<Ready>>,
    applies: VecDeque<Apply>,
    machine: Machine,
    /// How often it has started.
    lives: u64,
    /// Reads and forwards, in the order in which they began: their numbers come from the seed and mean nothing.
    tickets: Vec<(String, usize)>,
}

/// What a slow state machine still has to do.
struct Apply {
    snapshot: Option<Box<Snapshot>>,
    committed: Vec<Entries>,
}

impl Server {
    pub(crate) fn new(
        config: Config,
        storage: MemStorage,
        initial_members: Membership,
        decisions: Decisions,
        journal: Journal,
    ) -> Self {
        Self {
            initial_members,
            config,
            storage,
            decisions,
            journal,
            raw: None,
            is_slow: false,
            writes: VecDeque::new(),
            applies: VecDeque::new(),
            machine: Machine::default(),
            lives: 0,
            tickets: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.id
    }

    /// Starts with what is on the disk; with `applied`, its state machine remembers that much.
    pub(crate) fn start(&mut self, applied: Option<LogIndex>) -> Result<(), Refusal> {
        self.lives += 1;
        self.config.seed = self.config.id.0 + 1000 * (self.lives - 1);
        self.config.applied = applied.unwrap_or_default();
        self.machine.forget_after(self.config.applied);
        let raw = RawNode::new(self.config.clone(), self.storage.clone(), self.decisions.logger())?;
        let since = self.config.applied.max(self.storage.initial_state()?.snapshot_index);
        self.machine.memberships.push((since, raw.membership().clone()));
        self.raw = Some(raw);
        self.tell_decisions();
        Ok(())
    }

    /// All is lost but what is on the disk.
    pub(crate) fn crash(&mut self) {
        self.raw = None;
        self.writes.clear();
        self.applies.clear();
    }

    /// The disk is lost too: an empty one takes its place.
    pub(crate) fn wipe(&mut self) {
        self.crash();
        self.storage = MemStorage::with_membership(self.initial_members.clone());
    }

    pub(crate) fn is_up(&self) -> bool {
        self.raw.is_some()
    }

    pub(crate) fn raw(&self) -> Result<&RawNode, Refusal> {
        self.raw.as_ref().ok_or_else(|| format!("{} is down", self.config.id).into())
    }

    pub(crate) fn term(&self) -> Term {
        self.raw.as_ref().map_or(Term::ZERO, |raw| raw.status().hard_state.term)
    }

    /// Calls the node, and tells what it has decided.
    pub(crate) fn call<T>(&mut self, call: impl FnOnce(&mut RawNode) -> T) -> Result<T, Refusal> {
        let raw = self.raw.as_mut().ok_or_else(|| format!("{} is down", self.config.id))?;
        let result = call(raw);
        self.tell_decisions();
        Ok(result)
    }

    fn tell_decisions(&self) {
        self.decisions.tell(self.id(), self.term(), &self.journal);
    }

    /// A line that begins with the node and its term.
    pub(crate) fn tell(&self, line: impl std::fmt::Display) {
        self.journal.write(format!("{}@{} {line}", self.id(), self.term()));
    }

    /// Executes whatever it wants done, unless it is slow. Returns what it sends.
    pub(crate) fn settle(&mut self) -> Result<Vec<Envelope>, Refusal> {
        let mut sent = Vec::new();
        while !self.is_slow && self.raw.as_ref().is_some_and(RawNode::has_ready) {
            let mut ready = self.call(RawNode::ready)??;
            self.note_changes(&ready);
            sent.append(&mut ready.messages);
            self.storage.write(&ready)?;
            self.apply(ready.restore.take().as_deref(), &ready.committed_entries);
            self.tell_answers(&ready);
            self.call(|raw| raw.advance(ready))?;
            self.call(|raw| sent.extend(raw.persisted_messages()))?;
        }
        Ok(sent)
    }

    /// Takes a Ready, sends what may leave at once, and leaves the rest to `write` and `apply`.
    pub(crate) fn take_ready(&mut self) -> Result<Option<Vec<Envelope>>, Refusal> {
        if !self.raw()?.has_ready() {
            return Ok(None);
        }
        let mut ready = self.call(RawNode::ready)??;
        self.tell(show::ready(&ready));
        self.note_changes(&ready);
        self.tell_answers(&ready);
        let sent = std::mem::take(&mut ready.messages);
        let committed = std::mem::take(&mut ready.committed_entries);
        if ready.restore.is_some() || !committed.is_empty() {
            self.applies.push_back(Apply { snapshot: ready.restore.take(), committed });
        }
        self.call(|raw| raw.advance_append_async(&ready))?;
        self.writes.push_back(ready);
        Ok(Some(sent))
    }

    /// The oldest write is done.
    pub(crate) fn finish_write(&mut self) -> Result<Option<Vec<Envelope>>, Refusal> {
        let Some(ready) = self.writes.pop_front() else { return Ok(None) };
        self.storage.write(&ready)?;
        self.tell(format_args!("the write of Ready {} is durable", ready.number));
        self.call(|raw| raw.on_persist_ready(ready.number))?;
        self.call(|raw| Some(raw.persisted_messages().collect()))
    }

    /// The state machine does the next that is waiting for it. Whether there was anything.
    pub(crate) fn finish_apply(&mut self) -> Result<bool, Refusal> {
        let Some(apply) = self.applies.pop_front() else { return Ok(false) };
        self.apply(apply.snapshot.as_deref(), &apply.committed);
        let last = apply.committed.last().and_then(Entries::last_id);
        let last = last.max(apply.snapshot.map(|snapshot| snapshot.last));
        if let Some(last) = last {
            self.call(|raw| raw.advance_apply_to(last.index))?;
        }
        Ok(true)
    }

    fn apply(&mut self, snapshot: Option<&Snapshot>, committed: &[Entries]) {
        if let Some(snapshot) = snapshot {
            self.machine.restore(snapshot);
            let membership = &snapshot.membership;
            self.tell(format_args!("restores snapshot {} ({membership})", snapshot.last));
        }
        let entries: Vec<_> = committed.iter().flat_map(|run| run.iter()).collect();
        if !entries.is_empty() {
            let shown: Vec<_> = entries.iter().map(|entry| show::entry(entry)).collect();
            self.tell(format_args!("applies {}", shown.join(", ")));
        }
        for entry in entries.into_iter().filter(|entry| entry.kind() == EntryKind::Normal) {
            self.machine.commands.push((entry.id.index, String::from_utf8_lossy(entry.data()).into_owned()));
        }
    }

    /// Keeps the memberships for later snapshots.
    fn note_changes(&mut self, ready: &Ready) {
        let restored =
            ready.restore.iter().map(|snapshot| (snapshot.last.index, snapshot.membership.clone()));
        self.machine.memberships.extend(restored);
        for applied in &ready.conf_changes {
            let change = membership::show_change(&applied.change);
            match &applied.result {
                Ok(membership) => self.machine.memberships.push((applied.id.index, membership.clone())),
                Err(error) => self.tell(format_args!("{error} -> leave out {change}")),
            }
        }
    }

    fn tell_answers(&mut self, ready: &Ready) {
        for forward in &ready.forwards {
            let ticket = self.ticket("forward", &forward.id);
            match forward.outcome {
                ForwardOutcome::Appended(id) => self.tell(format_args!("{ticket} -> {id}")),
                ForwardOutcome::Refused => self.tell(format_args!("{ticket} -> refused")),
                ForwardOutcome::StorageFull => self.tell(format_args!("{ticket} -> refused, disk full")),
                ForwardOutcome::Unknown => self.tell(format_args!("{ticket} -> unknown")),
            }
        }
        for read in &ready.reads {
            let ticket = self.ticket("read", &read.id);
            match read.outcome {
                ReadOutcome::At(index) => self.tell(format_args!("{ticket} -> sees entry {index}")),
                ReadOutcome::Lost => self.tell(format_args!("{ticket} -> lost")),
            }
        }
        for transfer in &ready.transfers {
            self.tell(format_args!("transfer to {} -> {}", transfer.to, transfer.outcome));
        }
    }

    /// `read 2`: the second read that began here.
    pub(crate) fn ticket(&mut self, kind: &str, id: &impl std::fmt::Debug) -> String {
        let name = format!("{kind} {id:?}");
        let of_kind = |name: &str| name.split(' ').next() == Some(kind);
        let known = self.tickets.iter().find(|(known, _)| *known == name).map(|(_, number)| *number);
        let number = known.unwrap_or_else(|| {
            let number = 1 + self.tickets.iter().filter(|(known, _)| of_kind(known)).count();
            self.tickets.push((name, number));
            number
        });
        format!("{kind} {number}")
    }

    /// Makes what was applied up to `index` a snapshot, and drops all entries before it but the last `keep`.
    pub(crate) fn compact(&self, index: LogIndex, keep: u64) -> Result<(), Refusal> {
        let last = quorate_consensus::EntryId { term: self.storage.term(index)?, index };
        let membership = self.machine.membership_at(index)?;
        let snapshot = Snapshot { last, membership, data: self.machine.data_at(index).into() };
        Ok(self.storage.clone().compact(snapshot, keep)?)
    }

    /// What the state machine has been told, in order.
    pub(crate) fn commands(&self) -> Vec<&str> {
        self.machine.commands.iter().map(|(_, command)| command.as_str()).collect()
    }
}
