//! A mixed cluster of Quorate and raft-rs nodes, with its network.

use std::collections::BTreeMap;

use quorate_consensus::{ConfChange, StorageWriter};
use raft::eraftpb::MessageType;
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use crate::{
    Kind, Machine, Network, Node, Packet, Program, Settings, View, import::import, ours::Ours, theirs::Theirs,
};

/// A cluster of nodes with ids from 1. Nothing happens unless the test calls for it. After each step, the cluster
/// checks that no two nodes have applied different entries at the same index, and that no read misses anything that was
/// applied before.
pub struct Cluster {
    kinds: Vec<Kind>,
    nodes: Vec<Box<dyn Node>>,
    /// The network between them.
    pub network: Network,
    /// All messages that were ever sent, in order.
    pub sent: Vec<Packet>,
    /// The errors with which nodes rejected messages, in order.
    pub rejected: Vec<String>,
    /// The reads that were answered, each with its ticket and index.
    pub answered: Vec<(u64, u64)>,
    random: Pcg64Mcg,
    applied: Machine,
    /// How many entries of each node's history were compared.
    compared: Vec<usize>,
    /// The highest applied index of any node when each read began.
    reads: BTreeMap<u64, u64>,
    next_ticket: u64,
    /// The probability, in percent, that a node acts on a message at once. Otherwise, it waits for further messages.
    pub haste: u32,
    /// Whether the programs call `report_snapshot`.
    pub reports_snapshots: bool,
}

impl Cluster {
    const TURNS_MAX: usize = 20_000;

    /// Creates a cluster of voters with empty logs. For example, `"oot"` stands for two nodes of ours and one of
    /// raft-rs.
    #[must_use]
    pub fn of(mixture: &str) -> Self {
        Self::with_settings(mixture, |_, _| Settings::default())
    }

    /// Like [`of`](Self::of), but with per-node settings.
    pub fn with_settings(mixture: &str, settings: impl FnMut(u64, Kind) -> Settings) -> Self {
        let voters: Vec<_> = (1_u64..).zip(mixture.chars()).map(|(id, _)| id).collect();
        Self::build(mixture, 1, &voters, &[], settings)
    }

    /// Creates voters with these logs, given as the terms of their entries.
    #[must_use]
    pub fn with_logs(mixture: &str, logs: &[&[u64]]) -> Self {
        let voters: Vec<_> = (1_u64..).zip(mixture.chars()).map(|(id, _)| id).collect();
        Self::build(mixture, 1, &voters, logs, |_, _| Settings::default())
    }

    /// Creates a cluster with these `voters`. The other nodes are empty, and not members yet.
    #[must_use]
    pub fn with_spares(mixture: &str, voters: &[u64], program: Program) -> Self {
        let settings = Settings { program, joiners_start_empty: true, ..Settings::default() };
        Self::build(mixture, 1, voters, &[], |_, _| settings.clone())
    }

    /// Creates a cluster of voters that run this program.
    #[must_use]
    pub fn with_program(mixture: &str, program: Program) -> Self {
        Self::with_settings(mixture, |_, _| Settings { program, ..Settings::default() })
    }

    /// Creates a cluster with all of these options.
    ///
    /// # Panics
    /// Panics if the mixture has other letters than `o` and `t`.
    pub fn build(
        mixture: &str,
        seed: u64,
        voters: &[u64],
        logs: &[&[u64]],
        mut settings: impl FnMut(u64, Kind) -> Settings,
    ) -> Self {
        let kind = |letter| match letter {
            'o' => Kind::Ours,
            't' => Kind::Theirs,
            _ => panic!("`{letter}` is neither `o` for ours nor `t` for theirs"),
        };
        let kinds: Vec<_> = mixture.chars().map(kind).collect();
        let node = |(position, kind): (usize, &Kind)| -> Box<dyn Node> {
            let id = position as u64 + 1;
            let terms = logs.get(position).copied().unwrap_or_default();
            let settings = settings(id, *kind);
            let voters = if settings.joiners_start_empty && !voters.contains(&id) { &[] } else { voters };
            match kind {
                Kind::Ours => Box::new(Ours::new(id, seed.wrapping_mul(64) + id, &settings, voters, terms)),
                Kind::Theirs => Box::new(Theirs::new(id, &settings, voters, terms)),
            }
        };
        let nodes: Vec<_> = kinds.iter().enumerate().map(node).collect();
        Self {
            compared: vec![0; kinds.len()],
            kinds,
            nodes,
            network: Network::default(),
            sent: Vec::new(),
            rejected: Vec::new(),
            answered: Vec::new(),
            random: Pcg64Mcg::seed_from_u64(seed),
            applied: Machine::default(),
            reads: BTreeMap::new(),
            next_ticket: 1,
            haste: 100,
            reports_snapshots: true,
        }
    }

    /// Replaces a node by one of this library whose storage is empty, so that it does not know the initial members.
    ///
    /// # Panics
    /// Panics if there is no such node.
    pub fn start_empty(&mut self, id: u64) {
        let position = usize::try_from(id).expect("a small number") - 1;
        self.kinds[position] = Kind::Ours;
        self.nodes[position] = Box::new(Ours::new(id, id, &Settings::default(), &[], &[]));
    }

    /// Replaces a node of raft-rs by one of this library, which imports its data. `open` is called for the
    /// import, and again for the start.
    ///
    /// # Panics
    /// Panics if it is not a node of raft-rs, or if the import fails.
    pub fn import<W: StorageWriter + 'static>(&mut self, id: u64, program: Program, open: impl Fn() -> W) {
        let old = self.at(id).disk().expect("a node of raft-rs");
        let machine = self.machine(id);
        import(&old, machine.index(), machine.to_bytes(), &mut open()).unwrap();
        let position = usize::try_from(id).unwrap() - 1;
        let settings = Settings { program, ..Settings::default() };
        self.kinds[position] = Kind::Ours;
        self.nodes[position] = Box::new(Ours::with_storage(id, id, &settings, open()));
        self.compared[position] = 0;
    }

    /// Returns one node.
    pub fn node(&mut self, id: u64) -> &mut dyn Node {
        let position = usize::try_from(id).unwrap() - 1;
        &mut *self.nodes[position]
    }

    fn at(&self, id: u64) -> &dyn Node {
        &*self.nodes[usize::try_from(id).unwrap() - 1]
    }

    /// Returns the ids of the nodes.
    pub fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes.len() as u64
    }

    /// Returns the kind of a node.
    #[must_use]
    pub fn kind(&self, id: u64) -> Kind {
        self.kinds[usize::try_from(id).unwrap() - 1]
    }

    /// Returns the status of a node.
    #[must_use]
    pub fn view(&self, id: u64) -> View {
        self.at(id).view()
    }

    /// Returns whether it is running.
    #[must_use]
    pub fn is_up(&self, id: u64) -> bool {
        self.at(id).is_up()
    }

    /// Returns its state machine.
    #[must_use]
    pub fn machine(&self, id: u64) -> Machine {
        self.at(id).machine()
    }

    /// Returns everything that any node has applied.
    #[must_use]
    pub fn applied(&self) -> &Machine {
        &self.applied
    }

    /// Returns the leader. If there are several, returns the one with the latest term.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let leads = |id: &u64| self.is_up(*id) && self.view(*id).leads;
        self.ids().filter(leads).max_by_key(|id| self.view(*id).term)
    }

    /// Makes a call to the node, and then ends its turn.
    pub fn on<T>(&mut self, id: u64, call: impl FnOnce(&mut dyn Node) -> T) -> T {
        let result = call(self.node(id));
        if self.haste >= 100 || self.random.random_ratio(self.haste, 100) {
            self.process(id);
        }
        result
    }

    fn process(&mut self, id: u64) {
        let packets = self.node(id).handle_ready();
        self.compare(id);
        for (ticket, index) in self.node(id).take_reads() {
            // If the network duplicates messages, a read may be answered twice. The first answer counts.
            let began = self.reads.remove(&ticket);
            if let (Some(began), Some(index)) = (began, index) {
                assert!(index >= began, "a read on n{id} sees entry {index}, but {began} was applied before");
                self.answered.push((ticket, index));
            }
        }
        self.sent.extend(packets.iter().cloned());
        for packet in packets {
            if self.network.is_cut(packet.from, packet.to) {
                self.lose(&packet);
            } else {
                self.network.in_flight.push_back(packet);
            }
        }
    }

    fn compare(&mut self, id: u64) {
        let position = usize::try_from(id).unwrap() - 1;
        for line in self.nodes[position].applied_since(self.compared[position]) {
            match self.applied.history.get(self.compared[position]) {
                Some(other) => assert_eq!(&line, other, "n{id} has applied what nobody else has"),
                None => self.applied.history.push(line),
            }
            self.compared[position] += 1;
        }
    }

    /// Loses a message. If it is a snapshot, the transport tells its sender.
    pub fn lose(&mut self, packet: &Packet) {
        self.report_snapshot(packet, false);
    }

    fn report_snapshot(&mut self, packet: &Packet, arrived: bool) {
        if self.reports_snapshots && packet.kind() == MessageType::MsgSnapshot && self.is_up(packet.from) {
            self.on(packet.from, |node| node.report_snapshot(packet.to, arrived));
        }
    }

    /// Passes one message to its receiver.
    pub fn deliver(&mut self, packet: &Packet) {
        if !self.ids().contains(&packet.to) || !self.is_up(packet.to) {
            return self.lose(packet);
        }
        if let Err(error) = self.on(packet.to, |node| node.step(&packet.bytes)) {
            self.rejected.push(error);
        }
        self.report_snapshot(packet, true);
    }

    /// Delivers all messages and the answers to them, until there are no more.
    ///
    /// # Panics
    /// Panics if this never ends.
    pub fn settle(&mut self) {
        for id in self.ids() {
            if self.is_up(id) {
                self.process(id);
            }
        }
        for _ in 0..Self::TURNS_MAX {
            let Some(packet) = self.network.in_flight.pop_front() else { return };
            self.deliver(&packet);
        }
        panic!("the nodes never stop talking: {:?}", self.network.in_flight.front().map(Packet::read));
    }

    /// Makes a node campaign, and delivers all messages.
    ///
    /// # Panics
    /// Panics if it is not elected.
    pub fn elect(&mut self, id: u64) {
        self.on(id, |node| node.campaign());
        self.settle();
        assert!(self.view(id).leads, "n{id} should lead: {:?}", self.view(id));
    }

    /// Proposes a command, and delivers all messages.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn propose(&mut self, id: u64, text: &str) {
        assert!(self.on(id, |node| node.propose(text)), "n{id} takes the proposal");
        self.settle();
    }

    /// Proposes a change of membership, and delivers all messages.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn change(&mut self, id: u64, change: &ConfChange) {
        assert!(self.on(id, |node| node.change(change)), "n{id} takes the change {change:?}");
        self.settle();
    }

    /// Begins a read at a node. Returns its ticket.
    pub fn read(&mut self, id: u64) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.reads.insert(ticket, self.applied.index());
        if !self.on(id, |node| node.read(ticket)) {
            self.reads.remove(&ticket);
        }
        ticket
    }

    /// Advances the clock of one node by one tick, and delivers nothing.
    pub fn tick(&mut self, id: u64) {
        let timeout = self.random.random_range(Settings::ELECTION_TICKS..2 * Settings::ELECTION_TICKS);
        self.on(id, |node| node.tick(timeout));
    }

    /// Advances all clocks by this number of ticks, and delivers all messages after each of them.
    pub fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for id in self.ids() {
                if self.is_up(id) {
                    self.tick(id);
                }
            }
            self.settle();
        }
    }

    /// Crashes the process. Its disk keeps what was written.
    pub fn crash(&mut self, id: u64) {
        self.node(id).crash();
    }

    /// Restarts the node from its disk.
    pub fn restart(&mut self, id: u64) {
        self.on(id, |node| node.restart());
    }

    /// Cuts all links of the node, in both directions.
    pub fn isolate(&mut self, id: u64) {
        self.ids().filter(|other| *other != id).for_each(|other| self.network.cut(id, other));
    }

    /// Checks that these nodes have equal logs and equal members, and have applied everything that any node has
    /// applied.
    ///
    /// # Panics
    /// Panics if this is not true.
    pub fn assert_agreement(&self, among: impl IntoIterator<Item = u64>) {
        let among: Vec<_> = among.into_iter().collect();
        for id in &among {
            let history = self.machine(*id).history;
            assert_eq!(history, self.applied.history, "n{id} has not applied all that somebody has");
            let log = self.at(*id).log();
            assert!(history.ends_with(&log), "n{id}'s log ends otherwise than what it has applied: {log:?}");
            let (own, first) = (self.view(*id).members, self.view(among[0]).members);
            assert_eq!(own, first, "n{id} and n{} know different members", among[0]);
        }
    }
}
