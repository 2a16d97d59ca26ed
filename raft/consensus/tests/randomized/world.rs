//! The state of one simulation: nodes, network and checkers.

use std::fmt::Display;

use harness::{IoMode, Machine, Network, Node};
use quorate_consensus::{Envelope, MemStorage, Membership, Message, NodeId, StepError};
use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg64Mcg;

use crate::{
    clients::Clients,
    clocks::Clocks,
    counts::Counts,
    drivers::Driver,
    leader_transfers::LeaderTransfers,
    limits::Limits,
    memberships::Memberships,
    oracle::Oracle,
    profile::{NetworkConditions, Profile},
    reads::Reads,
    specification::SpecificationTracer,
    stray_messages::STRANGER,
};

/// One simulated cluster.
pub(crate) struct World {
    pub(crate) random: Pcg64Mcg,
    pub(crate) profile: Profile,
    pub(crate) conditions: NetworkConditions,
    pub(crate) is_lull: bool,
    /// The election timeout, shared by all nodes.
    election_ticks: u32,
    pub(crate) nodes: Vec<Node>,
    pub(crate) drivers: Vec<Driver>,
    /// The state that each node's state machine has last saved.
    pub(crate) checkpoints: Vec<Machine>,
    /// The remaining steps of each node's pause.
    pub(crate) standstill: Vec<u32>,
    pub(crate) clocks: Clocks,
    pub(crate) network: Network,
    pub(crate) oracle: Oracle,
    pub(crate) clients: Clients,
    pub(crate) reads: Reads,
    pub(crate) leader_transfers: LeaderTransfers,
    pub(crate) counts: Counts,
    trace: u64,
    is_traced: bool,
}

pub(crate) fn position_of(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap() - 1
}

/// Checks each further call to a node that has just started.
pub(crate) fn add_tracers(node: &mut Node) {
    let (config, disk) = (node.config().clone(), node.disk().clone());
    let specification = SpecificationTracer::new(node.raw(), &config, &disk);
    quorate_consensus::internals::add_tracer(node.raw(), Box::new(specification));
    quorate_consensus::internals::add_tracer(node.raw(), Box::new(Limits::new(config)));
}

impl World {
    /// Creates a cluster from a seed.
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let profile = Profile::draw(&mut random);
        let bootstrap = profile.bootstrap(&mut random);
        let shared = profile.configure(&mut random);
        let (are_equal, are_at_once) = (random.random_bool(0.6), random.random_range(0..3));
        let membership = &bootstrap.membership;
        let known = membership.members().chain(bootstrap.spares.iter().copied());
        let known = known.map(|id| (id, membership.clone()));
        let unknown = bootstrap.uninitialized.iter().map(|id| (*id, Membership::default()));
        let mut nodes: Vec<_> = known
            .chain(unknown)
            .map(|(id, membership)| {
                let mut config = shared.clone();
                config.id = id;
                if !are_equal {
                    profile.differ(&mut config, &mut random);
                }
                let is_at_once = random.random_bool(f64::from(are_at_once) / 2.0);
                let io_mode = if is_at_once { IoMode::AtOnce } else { IoMode::OnRequest };
                let mut node = Node::new(config, MemStorage::with_membership(membership), io_mode)
                    .with_seed(seed.wrapping_mul(64) + id.0);
                add_tracers(&mut node);
                node
            })
            .collect();
        let bound = profile.has_leases.then_some(shared.election_ticks);
        let conditions = NetworkConditions::draw(&mut random);
        Self {
            drivers: Driver::draw_all(&mut nodes, &mut random),
            clocks: Clocks::draw(&mut random, nodes.len(), bound),
            random,
            profile,
            conditions,
            is_lull: true,
            election_ticks: shared.election_ticks,
            checkpoints: vec![Machine::default(); nodes.len()],
            standstill: vec![0; nodes.len()],
            oracle: Oracle::of(&nodes, Memberships::of(&bootstrap)),
            nodes,
            network: Network::default(),
            clients: Clients::default(),
            reads: Reads::default(),
            leader_transfers: LeaderTransfers::default(),
            counts: Counts::default(),
            trace: seed,
            is_traced: std::env::var_os("QUORATE_TRACE").is_some(),
        }
    }

    /// Folds what happened into the trace.
    pub(crate) fn note(&mut self, what: impl Display) {
        let text = what.to_string();
        if self.is_traced {
            eprintln!("{text}");
        }
        for byte in text.bytes() {
            self.trace = (self.trace ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    pub(crate) fn trace(&self) -> u64 {
        self.trace
    }

    pub(crate) fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent.min(100), 100)
    }

    pub(crate) fn dice(&mut self, sides: usize) -> usize {
        self.random.random_range(0..sides)
    }

    pub(crate) fn any_node(&mut self) -> usize {
        self.dice(self.nodes.len())
    }

    /// Whether the node is up and not paused.
    pub(crate) fn runs(&self, at: usize) -> bool {
        self.nodes[at].is_up() && self.standstill[at] == 0
    }

    /// Hands a message to its receiver.
    pub(crate) fn deliver(&mut self, message: Envelope) {
        let at = position_of(message.to);
        if !self.nodes[at].is_up() {
            return;
        }
        self.note(&message);
        self.drivers[at].on_input();
        if let Message::SnapshotRequest { snapshot, .. } = &message.message {
            self.oracle.memberships.on_snapshot_delivered(message.to, snapshot.last.index);
        }
        let (text, from) = (message.to_string(), message.from);
        match self.nodes[at].raw().step(message) {
            Ok(()) => {}
            Err(StepError::TermOverflow { .. } | StepError::OtherCluster { .. }) if from == STRANGER => {}
            Err(StepError::SecondLeader { leader, .. }) if from == STRANGER || leader == STRANGER => {
                self.counts.count("second leaders refused");
            }
            Err(error) => panic!("no correct node sends what is refused: {text}: {error}"),
        }
    }

    /// Processes one of a node's Readys and sends its messages. Returns whether there was a Ready.
    pub(crate) fn process(&mut self, at: usize) -> bool {
        if self.nodes[at].leads() {
            // Check first, because the Ready may replace the membership that elected this leader.
            self.oracle.check_node(&self.nodes[at], &mut self.counts);
        }
        let Some(io_mode) = self.next_io_mode(at) else { return false };
        let (id, disk) = (self.nodes[at].id(), self.nodes[at].disk().clone());
        let mut checked = 0;
        let Self { oracle, clients, reads, leader_transfers, counts, .. } = self;
        let sent = self.nodes[at].try_take_ready(io_mode, |ready| {
            oracle.on_ready(id, ready, counts);
            // A driver may send these before it writes.
            ready.messages.iter().for_each(|message| oracle.on_sent(message, &disk, counts));
            checked = ready.messages.len();
            clients.on_ready(id, ready, counts);
            reads.on_ready(id, ready, counts);
            leader_transfers.on_ready(id, ready, counts);
        });
        self.oracle.check_durability(&self.nodes);
        let Some(mut sent) = sent.unwrap() else {
            if self.nodes[at].leads() {
                self.leader_transfers.check_at_rest(&self.nodes[at], self.election_ticks);
            }
            Oracle::check_commit_is_stored(&self.nodes[at]);
            return false;
        };
        self.transmit(at, sent.drain(..checked));
        self.send(at, sent);
        true
    }

    pub(crate) fn send(&mut self, at: usize, messages: Vec<Envelope>) {
        for message in &messages {
            self.oracle.on_sent(message, self.nodes[at].disk(), &mut self.counts);
        }
        self.transmit(at, messages);
    }

    /// Checks the invariants. Runs after each step.
    pub(crate) fn check(&mut self) {
        for node in &self.nodes {
            self.oracle.check_node(node, &mut self.counts);
            self.oracle.memberships.check_settled(node, &self.nodes);
        }
    }
}
