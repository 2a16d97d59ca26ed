//! A Quorate node, driven as described in `docs/guide/from_raft_rs.md`.

use bytes::{Bytes, BytesMut};
use quorate_consensus::{
    ConfChange, Config, Context, Entries, Entry, EntryId, EntryKind, Envelope, ForwardOutcome, HardState,
    LogIndex, MemStorage, Membership, NodeId, Proposal, RawNode, ReadId, ReadOutcome, Ready, Snapshot,
    SnapshotStatus, StateRole, Storage, StorageWriter, Term, discard_logger, wire,
};

use crate::{
    Machine, Members, Node, Packet, Program, Settings, View,
    change::ours_in_words,
    machine::{FIRST_SNAPSHOT, command_in_words, in_words},
    program::{added_node, check_address},
};

pub(crate) struct Ours<W> {
    settings: Settings,
    requests: u64,
    config: Config,
    seed: u64,
    raw: Option<RawNode>,
    disk: W,
    machine: Machine,
    reads: Vec<(ReadId, u64)>,
    ended: Vec<(u64, Option<u64>)>,
    known_forwards: usize,
}

impl Ours<MemStorage> {
    /// Creates a node whose log has entries of these terms.
    pub(crate) fn new(id: u64, seed: u64, settings: &Settings, voters: &[u64], terms: &[u64]) -> Self {
        let membership = Membership::of_voters(voters.iter().copied().map(NodeId));
        let mut disk = MemStorage::with_membership(membership.clone());
        let entries: Vec<_> = (1..).zip(terms).map(|(index, term)| command(*term, index)).collect();
        disk.append(&Entries::try_from(entries).expect("a log from 1 on")).expect("the disk is new");
        let mut term = Term(terms.last().copied().unwrap_or_default());
        if settings.joiners_start_empty && !voters.is_empty() {
            let snapshot =
                Snapshot { last: EntryId::new(1, 1), membership, data: FIRST_SNAPSHOT.to_vec().into() };
            term = snapshot.last.term;
            let ready = Ready { snapshot: Some(Box::new(snapshot)), must_sync: true, ..Ready::default() };
            disk.write(&ready).expect("the disk is new");
        }
        disk.set_hard_state(HardState { term, ..HardState::default() });
        Self::with_storage(id, seed, settings, disk)
    }
}

impl<W: StorageWriter> Ours<W> {
    /// Starts a node with an empty state machine.
    pub(crate) fn with_storage(id: u64, seed: u64, settings: &Settings, disk: W) -> Self {
        let mut config = Config::new(NodeId(id));
        config.election_ticks = Settings::ELECTION_TICKS;
        config.pre_vote = settings.pre_vote;
        config.check_quorum = settings.check_quorum;
        config.election_priority = settings.priority;
        config.max_message_bytes = settings.max_message_bytes;
        config.max_inflight_messages = settings.max_inflight_messages;
        config.overrides.snapshot_ticks = Some(settings.snapshot_ticks);
        // Compacted entries must not be available from memory either.
        config.max_log_bytes_in_memory = 0;
        config.forward_proposals = !settings.program.has_request_ids;
        let mut node = Self {
            settings: settings.clone(),
            requests: 0,
            config,
            seed,
            raw: None,
            disk,
            machine: Machine::default(),
            reads: Vec::new(),
            ended: Vec::new(),
            known_forwards: 0,
        };
        node.restart();
        node
    }

    fn raw(&mut self) -> &mut RawNode {
        self.raw.as_mut().expect("the node is up")
    }

    fn next_context(&mut self) -> Vec<u8> {
        self.requests += 1;
        self.settings.program.context(self.config.id.0, self.requests)
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        let last = snapshot.last;
        self.machine = Machine::restored(last.term.0, last.index.0, &snapshot.data.to_bytes().unwrap());
    }
}

fn command(term: u64, index: u64) -> Entry {
    let context = Context::new(Program::V1.context(1, index).into());
    Proposal { context, ..Proposal::command(format!("of {term}").into()) }
        .into_entry(EntryId::new(term, index))
}

fn what(entry: &Entry) -> String {
    let content = match entry.kind() {
        EntryKind::Noop => "blank".to_owned(),
        EntryKind::Normal => command_in_words(entry.data()),
        EntryKind::ConfChange => ConfChange::from_data(entry.data()).as_ref().map(ours_in_words).unwrap(),
    };
    // raft-rs sees a mark in an empty command that has no context.
    let has_mark = entry.kind() == EntryKind::Normal && entry.data().is_empty() && entry.context().is_empty();
    let context = if has_mark { b"\0empty command" } else { entry.context().as_bytes() };
    format!("[{}] {content}", context.escape_ascii())
}

fn packet(envelope: &Envelope) -> Packet {
    let mut buffer = BytesMut::new();
    wire::encode(envelope, &mut buffer).unwrap();
    Packet { from: envelope.from.0, to: envelope.to.0, bytes: buffer.freeze() }
}

impl<W: StorageWriter> Node for Ours<W> {
    fn tick(&mut self, _timeout: u32) {
        self.raw().tick();
    }

    fn step(&mut self, bytes: &Bytes) -> Result<(), String> {
        let envelope = wire::decode(bytes.clone()).map_err(|error| format!("cannot be read: {error}"))?;
        self.raw().step(envelope).map_err(|error| error.to_string())
    }

    fn handle_ready(&mut self) -> Vec<Packet> {
        let mut sent = Vec::new();
        let mut has_added_node = false;
        while self.raw().has_ready() {
            let mut ready = self.raw().ready().expect("the log can be read");
            sent.extend(ready.messages.drain(..).map(|message| packet(&message)));
            self.disk.write(&ready).expect("the write fits what the disk holds");
            if let Some(snapshot) = ready.restore.take() {
                self.restore(&snapshot);
            }
            for entry in ready.committed_entries.iter().flat_map(|run| run.iter()) {
                self.machine.apply(entry.id.term.0, entry.id.index.0, &what(entry));
            }
            for entry in ready.commands().filter(|entry| !entry.data().is_empty()) {
                self.settings.program.check_context(entry.context().as_bytes());
            }
            for applied in ready.conf_changes.iter().filter(|applied| added_node(&applied.change).is_some()) {
                check_address(&applied.change.context);
                has_added_node = true;
            }
            for read in ready.reads.drain(..) {
                let position = self.reads.iter().position(|(id, _)| *id == read.id).expect("it was begun");
                let (_, ticket) = self.reads.remove(position);
                let index = match read.outcome {
                    ReadOutcome::At(index) => Some(index.0),
                    ReadOutcome::Lost => None,
                };
                self.ended.push((ticket, index));
            }
            let is_appended = |outcome| matches!(outcome, ForwardOutcome::Appended(_));
            self.known_forwards += ready.forwards.iter().filter(|f| is_appended(f.outcome)).count();
            self.raw().advance(ready);
            if !self.settings.handles_all_readys {
                break;
            }
        }
        if self.settings.takes_snapshots && (has_added_node || self.raw().is_snapshot_wanted()) {
            self.compact(u64::MAX);
        }
        sent
    }

    fn campaign(&mut self) {
        // If the node may not campaign, it returns an error.
        let _ = self.raw().campaign();
    }

    fn propose(&mut self, text: &str) -> bool {
        if !self.settings.program.has_request_ids {
            return self.raw().propose(text.to_owned()).is_ok();
        }
        let context = self.next_context();
        self.propose_with_context(&context, text)
    }

    fn propose_with_context(&mut self, context: &[u8], text: &str) -> bool {
        self.raw().propose_with_context(context.to_vec(), text.to_owned()).is_ok()
    }

    fn change(&mut self, change: &ConfChange) -> bool {
        let context = self.next_context();
        let change = self.settings.program.complete(change, self.requests);
        self.raw().propose_conf_change_with_context(context, &change).is_ok()
    }

    fn read(&mut self, ticket: u64) -> bool {
        let Ok(id) = self.raw().read_index() else { return false };
        self.reads.push((id, ticket));
        true
    }

    fn take_reads(&mut self) -> Vec<(u64, Option<u64>)> {
        std::mem::take(&mut self.ended)
    }

    fn transfer(&mut self, to: u64) {
        // The node refuses an invalid request.
        let _ = self.raw().transfer_leader(NodeId(to));
    }

    fn report_snapshot(&mut self, to: u64, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw().report_snapshot(NodeId(to), status);
    }

    fn compact(&mut self, keep: u64) {
        let index = LogIndex(self.machine.index());
        let data = Bytes::from(self.machine.to_bytes());
        if let Some(snapshot) = self.raw().create_snapshot(index, data).expect("the log can be read") {
            self.disk.compact(snapshot, keep).expect("the disk takes a newer snapshot");
        }
    }

    fn crash(&mut self) {
        self.raw = None;
        self.reads.clear();
        self.ended.clear();
    }

    fn restart(&mut self) {
        // Each start uses another seed.
        self.seed = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        self.config.applied = LogIndex(self.machine.index());
        let raw = RawNode::with_seed(self.config.clone(), self.disk.reader(), discard_logger(), self.seed);
        self.raw = Some(raw.expect("a crash leaves a sound disk"));
    }

    fn is_up(&self) -> bool {
        self.raw.is_some()
    }

    fn view(&self) -> View {
        let status = self.raw.as_ref().expect("the node is up").status();
        View {
            term: status.hard_state.term.0,
            vote: status.hard_state.vote.map(|node| node.0),
            leads: status.role == StateRole::Leader,
            leader: status.leader.map(|leader| leader.0),
            commit: status.hard_state.commit.0,
            last: status.last_index.0,
            members: Members::of_ours(&status.membership),
        }
    }

    fn machine(&self) -> Machine {
        self.machine.clone()
    }

    fn applied_since(&self, index: usize) -> Vec<String> {
        self.machine.history[index..].to_vec()
    }

    fn log(&self) -> Vec<String> {
        let reader = self.disk.reader();
        let first = reader.first_index().unwrap().0;
        let last = reader.last_index().unwrap().0;
        let runs: Vec<_> = (first..=last)
            .map(LogIndex)
            .map(|index| reader.entries(index, index, usize::MAX).unwrap())
            .collect();
        runs.iter().flatten().map(|entry| in_words(entry.id.term.0, entry.id.index.0, &what(entry))).collect()
    }

    fn known_forwards(&self) -> usize {
        self.known_forwards
    }
}
