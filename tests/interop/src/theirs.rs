//! A raft-rs node, driven as in real raft-rs applications.
//!
//! The node handles one `Ready` per turn, proposes commands and changes in any role, and panics if it applies
//! an entry that its [`Program`] would not have written.

use std::cell::RefMut;

use bytes::Bytes;
use protobuf::Message as _;
use quorate_consensus::ConfChange;
use raft::{
    Config, Error, RawNode, SnapshotStatus, StateRole,
    eraftpb::{
        self, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, Message, Snapshot,
    },
};
use slog::{Discard, Logger, o};

use crate::{
    Machine, Members, Node, Packet, Program, Settings, View,
    change::{theirs_in_words, to_single, to_theirs},
    disk::{Disk, Held},
    machine::{FIRST_SNAPSHOT, command_in_words, in_words},
    program::check_address,
};

pub(crate) struct Theirs {
    config: Config,
    program: Program,
    requests: u64,
    raw: Option<RawNode<Disk>>,
    disk: Disk,
    ended: Vec<(u64, Option<u64>)>,
}

impl Theirs {
    /// Creates a node whose log has entries of these terms.
    pub(crate) fn new(id: u64, settings: &Settings, voters: &[u64], terms: &[u64]) -> Self {
        let election_ticks = Settings::ELECTION_TICKS as usize;
        let config = Config {
            id,
            election_tick: election_ticks,
            heartbeat_tick: 1,
            pre_vote: settings.pre_vote,
            check_quorum: settings.check_quorum,
            priority: settings.priority,
            max_size_per_msg: settings.max_message_bytes as u64,
            max_inflight_msgs: settings.max_inflight_messages,
            // With this option, raft-rs adds entries to an append that is not sent yet, even if they do not follow it.
            // Its followers then acknowledge entries that they do not have.
            batch_append: false,
            ..Config::default()
        };
        let disk = Disk::default();
        let mut held = disk.0.borrow_mut();
        held.members = ConfState::from((voters.to_vec(), Vec::new()));
        // In term 0, raft-rs panics if it has to refuse a pre-vote. This can happen to a node with a higher priority.
        let first_term = u64::from(settings.priority > 0);
        held.hard_state.term = terms.last().copied().unwrap_or(first_term);
        held.append((1..).zip(terms).map(|(index, term)| command(*term, index)).collect());
        if settings.joiners_start_empty && !voters.is_empty() {
            let mut snapshot = Snapshot { data: FIRST_SNAPSHOT.into(), ..Snapshot::default() };
            let metadata = snapshot.mut_metadata();
            metadata.index = 1;
            metadata.term = 1;
            metadata.set_conf_state(held.members.clone());
            held.install(&snapshot);
            held.hard_state.term = 1;
            held.hard_state.commit = 1;
        }
        drop(held);
        let mut node =
            Self { config, program: settings.program, requests: 0, raw: None, disk, ended: Vec::new() };
        node.restart();
        node
    }

    fn raw(&mut self) -> &mut RawNode<Disk> {
        self.raw.as_mut().expect("the node is up")
    }

    fn held(&self) -> RefMut<'_, Held> {
        self.disk.0.borrow_mut()
    }

    fn next_context(&mut self) -> Vec<u8> {
        self.requests += 1;
        self.program.context(self.config.id, self.requests)
    }

    fn apply(&mut self, committed: Vec<Entry>) {
        for entry in committed {
            if !entry.data.is_empty() {
                self.program.check_context(&entry.context);
            }
            if entry.get_entry_type() != EntryType::EntryNormal {
                self.apply_change(&entry);
            }
            // This comes last, because raft-rs may ask for a snapshot before it returns the new members.
            self.held().machine.apply(entry.term, entry.index, &what(&entry));
        }
    }

    fn apply_change(&mut self, entry: &Entry) {
        let is_v2 = entry.get_entry_type() == EntryType::EntryConfChangeV2;
        assert_eq!(is_v2, self.program.uses_v2, "the program does not understand {entry:?}");
        let change = change_in(entry);
        if change.changes.iter().any(|step| step.get_change_type() != ConfChangeType::RemoveNode) {
            check_address(&change.context);
        }
        // An invalid change has no effect on any node.
        if let Ok(members) = self.raw().apply_conf_change(&change) {
            self.held().members = members;
        }
        // A leader that is not a voter any more would stay the leader, and panic later.
        let raft = &mut self.raw().raft;
        if raft.state == StateRole::Leader && !raft.promotable() {
            let term = raft.term;
            raft.become_follower(term, 0);
        }
    }

    fn packet(&self, message: &Message) -> Packet {
        let bytes = message.write_to_bytes().expect("raft-rs can write it");
        Packet { from: self.config.id, to: message.to, bytes: bytes.into() }
    }
}

fn command(term: u64, index: u64) -> Entry {
    let context = Program::V1.context(1, index).into();
    Entry { term, index, context, data: format!("of {term}").into_bytes().into(), ..Entry::default() }
}

fn what(entry: &Entry) -> String {
    let content = match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() && entry.context.is_empty() => "blank".to_owned(),
        EntryType::EntryNormal => command_in_words(&entry.data),
        EntryType::EntryConfChange => {
            let id = eraftpb::ConfChange::parse_from_bytes(&entry.data).expect("raft-rs can read it").id;
            format!("V1 id={id} {}", theirs_in_words(&change_in(entry)))
        }
        EntryType::EntryConfChangeV2 => format!("V2 {}", theirs_in_words(&change_in(entry))),
    };
    format!("[{}] {content}", entry.context.escape_ascii())
}

fn change_in(entry: &Entry) -> ConfChangeV2 {
    if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
        return ConfChangeV2::parse_from_bytes(&entry.data).expect("raft-rs can read it");
    }
    let single = eraftpb::ConfChange::parse_from_bytes(&entry.data).expect("raft-rs can read it");
    let mut step = ConfChangeSingle::default();
    step.set_change_type(single.get_change_type());
    step.node_id = single.node_id;
    let mut change = ConfChangeV2::default();
    change.set_changes(vec![step].into());
    change.context = single.context;
    change
}

impl Node for Theirs {
    fn tick(&mut self, timeout: u32) {
        let raft = &mut self.raw().raft;
        if raft.election_elapsed == 0 {
            // The node has drawn an election timeout from a random source without a seed.
            raft.set_randomized_election_timeout(timeout as usize);
        }
        raft.tick();
    }

    fn step(&mut self, bytes: &Bytes) -> Result<(), String> {
        let message = Message::parse_from_bytes(bytes).map_err(|error| format!("cannot be read: {error}"))?;
        match self.raw().step(message) {
            // raft-rs returns an error in a case where this library does not.
            Ok(()) | Err(Error::ProposalDropped) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn handle_ready(&mut self) -> Vec<Packet> {
        let mut sent = Vec::new();
        if self.raw().has_ready() {
            let mut ready = self.raw().ready();
            sent.extend(ready.take_messages());
            if !ready.snapshot().is_empty() {
                self.held().install(ready.snapshot());
            }
            self.held().append(ready.take_entries());
            let hard_state = self.raw().raft.hard_state();
            self.held().hard_state = hard_state;
            sent.extend(ready.take_persisted_messages());
            self.apply(ready.take_committed_entries());
            for read in ready.take_read_states() {
                let ticket = read.request_ctx[..8].try_into().map(u64::from_be_bytes).unwrap();
                self.ended.push((ticket, Some(read.index)));
            }
            let mut light = self.raw().advance(ready);
            if let Some(commit) = light.commit_index() {
                self.held().hard_state.commit = commit;
            }
            sent.extend(light.take_messages());
            self.apply(light.take_committed_entries());
            self.raw().advance_apply();
        }
        sent.iter().map(|message| self.packet(message)).collect()
    }

    fn campaign(&mut self) {
        if self.raw().raft.promotable() {
            self.raw().campaign().unwrap();
        }
    }

    fn propose(&mut self, text: &str) -> bool {
        let context = self.next_context();
        self.propose_with_context(&context, text)
    }

    fn propose_with_context(&mut self, context: &[u8], text: &str) -> bool {
        self.raw().propose(context.to_vec(), text.as_bytes().to_vec()).is_ok()
    }

    fn change(&mut self, change: &ConfChange) -> bool {
        let context = self.next_context();
        let change = self.program.complete(change, self.requests);
        match to_single(&change) {
            Some(single) => self.raw().propose_conf_change(context, single).is_ok(),
            None => self.raw().propose_conf_change(context, to_theirs(&change)).is_ok(),
        }
    }

    fn read(&mut self, ticket: u64) -> bool {
        // The context must be unique in the cluster, and only the application can ensure this.
        let context = [ticket.to_be_bytes(), self.config.id.to_be_bytes()].concat();
        self.raw().read_index(context);
        true
    }

    fn take_reads(&mut self) -> Vec<(u64, Option<u64>)> {
        std::mem::take(&mut self.ended)
    }

    fn transfer(&mut self, to: u64) {
        self.raw().transfer_leader(to);
    }

    fn report_snapshot(&mut self, to: u64, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw().report_snapshot(to, status);
    }

    fn request_snapshot(&mut self) -> bool {
        self.raw().request_snapshot().is_ok()
    }

    fn requested_snapshot(&self) -> Option<u64> {
        let index = self.raw.as_ref()?.raft.pending_request_snapshot;
        (index > 0).then_some(index)
    }

    fn disk(&self) -> Option<Disk> {
        Some(self.disk.clone())
    }

    fn compact(&mut self, keep: u64) {
        self.held().compact(keep);
    }

    fn crash(&mut self) {
        self.raw = None;
        self.ended.clear();
    }

    fn restart(&mut self) {
        let applied = self.held().machine.index();
        self.config.applied = applied;
        let logger = Logger::root(Discard, o!());
        let raw = RawNode::new(&self.config, self.disk.clone(), &logger);
        self.raw = Some(raw.expect("a crash leaves a sound disk"));
    }

    fn is_up(&self) -> bool {
        self.raw.is_some()
    }

    fn view(&self) -> View {
        let raft = &self.raw.as_ref().expect("the node is up").raft;
        View {
            term: raft.term,
            vote: Some(raft.vote).filter(|vote| *vote != 0),
            leads: raft.state == StateRole::Leader,
            leader: Some(raft.leader_id).filter(|leader| *leader != 0),
            commit: raft.raft_log.committed,
            last: raft.raft_log.last_index(),
            members: Members::of_theirs(&self.held().members),
        }
    }

    fn machine(&self) -> Machine {
        self.held().machine.clone()
    }

    fn applied_since(&self, index: usize) -> Vec<String> {
        self.held().machine.history[index..].to_vec()
    }

    fn log(&self) -> Vec<String> {
        let held = self.held();
        held.entries.iter().map(|entry| in_words(entry.term, entry.index, &what(entry))).collect()
    }
}
