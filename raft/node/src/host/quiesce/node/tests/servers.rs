//! A single-threaded simulation of three servers with one group: main loops, failure detectors and a network,
//! in simulated time.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    consensus::{Config, Envelope, MemStorage, NodeId, StateRole},
    driver::Driver,
    group::GroupId,
    host::{
        event::Event,
        quiesce::{
            FailureDetector,
            node::Quiescence,
            registry::{Registration, Registry},
        },
    },
    main_loop::tests::{Bench, TICK},
    options::Options,
    request::{consistency::Consistency, outcome::Outcome, ticket::Ticket},
    transport::{Inbox as _, heartbeat::ServerHeartbeat},
};

pub(super) const GROUP: GroupId = GroupId(7);
pub(super) const ELECTION_TICKS: usize = 10;
/// The number of simulated steps in a tick.
const STEPS: u32 = 5;

pub(super) enum Packet {
    Message(Envelope),
    ServerHeartbeat(ServerHeartbeat),
}

/// A running server process.
pub(super) struct Process {
    pub(super) bench: Bench,
    registry: Arc<Registry>,
}

pub(super) struct Servers {
    config: fn(&mut Config),
    storages: Vec<MemStorage>,
    pub(super) processes: Vec<Option<Process>>,
    pub(super) now: Duration,
    /// Packets in the network, each with its sender and its receiver.
    in_flight: VecDeque<(usize, usize, Packet)>,
    /// (Sender, receiver) pairs that lose all packets. Servers are numbered from 0.
    pub(super) cuts: Vec<(usize, usize)>,
    /// Suspended processes.
    pub(super) paused: Vec<usize>,
    /// A server whose node has not started yet. Only its failure detector receives packets.
    pub(super) starts_late: Option<usize>,
    lives: u64,
}

impl Servers {
    pub(super) fn new(config: fn(&mut Config)) -> Self {
        Self::with_seed(config, 0)
    }

    /// Creates the servers. Each seed yields different election timeouts.
    pub(super) fn with_seed(config: fn(&mut Config), seed: u64) -> Self {
        let mut servers = Self {
            config,
            storages: (0..3).map(|_| MemStorage::with_voters([1, 2, 3].map(NodeId))).collect(),
            processes: (0..3).map(|_| None).collect(),
            now: Duration::ZERO,
            in_flight: VecDeque::new(),
            cuts: Vec::new(),
            paused: Vec::new(),
            starts_late: None,
            lives: seed << 32,
        };
        (0..3).for_each(|server| servers.start(server));
        servers
    }

    /// Starts a process on the server's storage, replacing any running process.
    pub(super) fn start(&mut self, server: usize) {
        self.lives += 1;
        let mut config = Config::new(NodeId(server as u64 + 1));
        (self.config)(&mut config);
        let mut options = Options { tick: TICK, ..Options::default() };
        options.overrides.is_managed = true;
        let mut bench = Bench::open(config, &options, self.storages[server].clone(), self.now, self.lives);
        let registry = Registry::new(FailureDetector::new(self.lives, TICK * 10, self.now));
        let to_loop = bench.handle.shared.to_loop.clone();
        let call = move |call| to_loop.send(Event::Signal(call));
        bench.node_mut().quiescence = Quiescence::new(Some(Registration::take(&registry, GROUP, call)));
        self.processes[server] = Some(Process { bench, registry });
    }

    pub(super) fn kill(&mut self, server: usize) {
        self.processes[server] = None;
    }

    pub(super) fn process(&self, server: usize) -> &Process {
        self.processes[server].as_ref().unwrap()
    }

    pub(super) fn is_quiesced(&self, server: usize) -> bool {
        self.process(server).bench.node().quiescence.is_quiesced()
    }

    /// Returns the total number of ticks that all nodes have counted.
    pub(super) fn ticks(&self) -> u64 {
        self.processes.iter().flatten().map(|process| process.driver().ticks()).sum()
    }

    /// Returns the leader of the latest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |server: &usize| {
            let process = self.processes[*server].as_ref();
            process.is_some_and(|process| process.driver().raw.role() == StateRole::Leader)
        };
        let term = |server: &usize| self.process(*server).driver().raw.hard_state().term;
        (0..3).filter(leads).max_by_key(term)
    }

    /// Advances time by `ticks` ticks.
    pub(super) fn pass(&mut self, ticks: usize) {
        for _ in 0..ticks {
            (0..STEPS).for_each(|_| self.step());
            self.heartbeat();
        }
    }

    /// Advances time by a fraction of a tick, and delivers all messages in flight.
    pub(super) fn step(&mut self) {
        self.now += TICK / STEPS;
        self.deliver();
        self.run_loops();
    }

    /// Waits until `look` returns `true`, and returns the number of ticks that this took.
    pub(super) fn until(&mut self, what: &str, mut look: impl FnMut(&Self) -> bool) -> usize {
        for ticks in 0..1000 {
            if look(self) {
                return ticks;
            }
            self.pass(1);
        }
        panic!("timed out waiting until {what}")
    }

    /// Waits until all running nodes are quiesced.
    pub(super) fn until_quiesced(&mut self) -> usize {
        self.until("all quiesce", |servers| {
            (0..3).all(|server| servers.processes[server].is_none() || servers.is_quiesced(server))
        })
    }

    fn heartbeat(&mut self) {
        for server in 0..3 {
            let now = self.now;
            let Some(process) = self.processes[server].as_mut().filter(|_| !self.paused.contains(&server))
            else {
                continue;
            };
            let heartbeats = process.registry.change(|detector, signals| detector.tick(now, signals));
            let to = |id: NodeId| usize::try_from(id.0 - 1).unwrap();
            self.in_flight.extend(
                heartbeats
                    .into_iter()
                    .map(|(id, heartbeat)| (server, to(id), Packet::ServerHeartbeat(heartbeat))),
            );
        }
    }

    /// Delivers all packets. A suspended process receives its packets when it resumes.
    fn deliver(&mut self) {
        for (from, to, packet) in std::mem::take(&mut self.in_flight) {
            if self.paused.contains(&to) {
                self.in_flight.push_back((from, to, packet));
            } else if let Some(process) = &mut self.processes[to]
                && !self.cuts.contains(&(from, to))
                && (self.starts_late != Some(to) || matches!(packet, Packet::ServerHeartbeat(_)))
            {
                process.receive(from, packet, self.now);
            }
        }
    }

    fn run_loops(&mut self) {
        for server in (0..3).filter(|server| !self.paused.contains(server)) {
            let Some(process) = &mut self.processes[server] else { continue };
            process.bench.run_at(self.now);
            let to = |envelope: &Envelope| usize::try_from(envelope.to.0 - 1).unwrap();
            let sent = std::mem::take(&mut *process.bench.sent.0.lock()).into_iter();
            self.in_flight.extend(sent.map(|envelope| (server, to(&envelope), Packet::Message(envelope))));
        }
    }

    pub(super) fn propose(&self, server: usize, command: &str) -> Ticket<usize> {
        self.process(server).bench.handle.propose(Bytes::copy_from_slice(command.as_bytes()))
    }

    pub(super) fn query(&self, server: usize, consistency: Consistency) -> Ticket<Vec<String>> {
        self.process(server).bench.handle.query_at((), consistency)
    }

    /// Proposes a command, retrying until it is applied.
    pub(super) fn apply(&mut self, command: &str) -> usize {
        let mut ticket: Option<Ticket<usize>> = None;
        self.until("a command is applied", |servers| {
            match ticket.as_mut().map(Ticket::try_take) {
                Some(Some(Outcome::Applied(_))) => return true,
                Some(None) => {}
                Some(Some(_)) | None => {
                    let runs = |server: &usize| servers.processes[*server].is_some();
                    let at = servers.leader().or_else(|| (0..3).find(runs));
                    ticket = at.map(|server| servers.propose(server, command));
                }
            }
            false
        })
    }
}

impl Process {
    pub(super) fn driver(&self) -> &Driver {
        &self.bench.node().driver
    }

    fn receive(&self, from: usize, packet: Packet, now: Duration) {
        match packet {
            Packet::Message(envelope) => self.bench.handle.deliver(envelope),
            Packet::ServerHeartbeat(heartbeat) => self.registry.change(|detector, signals| {
                detector.on_server_heartbeat(NodeId(from as u64 + 1), &heartbeat, now, signals);
            }),
        }
    }
}
