//! A node of this library.

use bytes::{Bytes, BytesMut};
use quorate::{
    NodeId,
    consensus::{
        ConfChange, Config, Entries, Entry, EntryId, EntryKind, Envelope, ForwardOutcome, HardState,
        LogIndex, MemStorage, RawNode, ReadId, ReadOutcome, Snapshot, SnapshotStatus, StateRole, Storage,
        StorageWriter, Term, discard_logger, wire,
    },
};

use crate::{
    Machine, Members, Node, Packet, Settings, View,
    change::ours_in_words,
    machine::{command_in_words, in_words},
};

pub(crate) struct Ours {
    config: Config,
    raw: Option<RawNode>,
    disk: MemStorage,
    machine: Machine,
    reads: Vec<(ReadId, u64)>,
    ended: Vec<(u64, Option<u64>)>,
    known_forwards: usize,
}

impl Ours {
    /// Creates a node whose log has entries of these terms.
    pub(crate) fn new(id: u64, seed: u64, settings: &Settings, voters: &[u64], terms: &[u64]) -> Self {
        let mut config = Config::new(NodeId(id), seed);
        config.election_ticks = Settings::ELECTION_TICKS;
        config.pre_vote = settings.pre_vote;
        config.check_quorum = settings.check_quorum;
        config.priority = settings.priority;
        config.max_message_bytes = settings.max_message_bytes;
        config.max_inflight_messages = settings.max_inflight_messages;
        config.overrides.snapshot_ticks = Some(settings.snapshot_ticks);
        // Compacted entries must not be available from memory either.
        config.max_log_bytes_in_memory = 0;
        let disk = MemStorage::with_voters(voters.iter().copied().map(NodeId));
        let entry =
            |(index, term): (u64, &u64)| Entry::command(EntryId::new(*term, index), format!("of {term}"));
        let entries: Vec<_> = (1..).zip(terms).map(entry).collect();
        disk.append(&Entries::try_from(entries).expect("a log from 1 on")).expect("the disk is new");
        let term = Term(terms.last().copied().unwrap_or_default());
        disk.set_hard_state(HardState { term, ..HardState::default() });
        let machine = Machine::default();
        let (reads, ended) = (Vec::new(), Vec::new());
        let mut node = Self { config, raw: None, disk, machine, reads, ended, known_forwards: 0 };
        node.restart();
        node
    }

    fn raw(&mut self) -> &mut RawNode {
        self.raw.as_mut().expect("the node is up")
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        let last = snapshot.last;
        self.machine = Machine::restored(last.term.0, last.index.0, &snapshot.data.to_bytes().unwrap());
    }
}

fn what(entry: &Entry) -> String {
    match entry.kind() {
        EntryKind::Noop => "blank".to_owned(),
        EntryKind::Normal => command_in_words(entry.data()),
        EntryKind::ConfChange => ConfChange::from_data(entry.data()).as_ref().map(ours_in_words).unwrap(),
    }
}

fn packet(envelope: &Envelope) -> Packet {
    let mut buffer = BytesMut::new();
    wire::encode(envelope, &mut buffer).unwrap();
    Packet { from: envelope.from.0, to: envelope.to.0, bytes: buffer.freeze() }
}

impl Node for Ours {
    fn tick(&mut self, _timeout: u32) {
        self.raw().tick();
    }

    fn step(&mut self, bytes: &Bytes) -> Result<(), String> {
        let envelope = wire::decode(bytes.clone()).map_err(|error| format!("cannot be read: {error}"))?;
        self.raw().step(envelope).map_err(|error| error.to_string())
    }

    fn carry_out(&mut self) -> Vec<Packet> {
        let mut sent = Vec::new();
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
            sent.extend(self.raw().persisted_messages().map(|message| packet(&message)));
        }
        sent
    }

    fn campaign(&mut self) {
        // If the node may not campaign, it returns an error.
        let _ = self.raw().campaign();
    }

    fn propose(&mut self, text: &str) -> bool {
        self.raw().propose(text.to_owned()).is_ok()
    }

    fn change(&mut self, change: &ConfChange) -> bool {
        self.raw().propose_conf_change(change).is_ok()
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
        let data = Bytes::from(self.machine.to_bytes());
        if let Some(snapshot) = self.raw().create_snapshot(data).expect("the log can be read") {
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
        self.config.seed = self.config.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        self.config.applied = LogIndex(self.machine.index());
        let raw = RawNode::new(self.config.clone(), self.disk.clone(), discard_logger());
        self.raw = Some(raw.expect("a crash leaves a sound disk"));
    }

    fn is_up(&self) -> bool {
        self.raw.is_some()
    }

    fn view(&self) -> View {
        let status = self.raw.as_ref().expect("the node is up").status();
        View {
            term: status.hard_state.term.0,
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
        let (first, last) = (self.disk.first_index().unwrap(), self.disk.last_index().unwrap());
        if last < first {
            return Vec::new();
        }
        let entries = self.disk.entries(first, last, usize::MAX).unwrap();
        entries.iter().map(|entry| in_words(entry.id.term.0, entry.id.index.0, &what(entry))).collect()
    }

    fn known_forwards(&self) -> usize {
        self.known_forwards
    }
}
