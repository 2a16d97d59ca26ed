//! Tests with several drivers that exchange messages step by step. There are no threads or clocks, so runs
//! are deterministic.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use crossbeam_channel::unbounded;
use slog::{Discard, Logger, o};

use super::{
    proposals::Proposal,
    reads::{Read, ReadKind},
    *,
};
use crate::{
    Consistency, Ticket,
    applier::Applier,
    consensus::{Config, EntryId, MemStorage, Storage, StorageWriter, Term},
    group::GroupId,
    internals::Completion,
    main_loop,
    tests::{Extended, Journal, many, one},
    writer::Writer,
};

mod clients;
mod compaction;
mod exports;
mod guards;
mod membership;
mod pipelined;
mod reads;
mod readys;
mod snapshot_memberships;
mod status;
mod transfers;

type Outgoing = Vec<Envelope>;

/// A node whose jobs run synchronously.
struct Member {
    driver: Driver,
    writer: Writer<MemStorage>,
    applier: Applier<Extended<Journal>>,
}

struct Cluster {
    nodes: Vec<Member>,
    storages: Vec<MemStorage>,
    cut_off: BTreeSet<u64>,
    /// Nodes whose state machines hang.
    stalled: BTreeSet<u64>,
    /// Decides which messages between connected nodes are lost.
    is_lost: fn(&Envelope) -> bool,
}

/// Returns options with a request timeout of 100 ticks, where commands do not wait for a leader.
fn options() -> Options {
    Options { leader_timeout: Some(Duration::ZERO), ..Options::default() }
}

/// Returns the options of a server's node, where queries wait for a leader although commands do not.
fn managed(mut options: Options) -> Options {
    options.leader_timeout = None;
    options.overrides.is_managed = true;
    options
}

/// Commands wait for a leader for a fifth of the timeout.
fn with_request_timeout(ticks: u32) -> Options {
    let timeout = options().tick * ticks;
    Options { request_timeout: Some(timeout), leader_timeout: Some(timeout / 5), ..options() }
}

/// The main loop's operations on a driver, as individual steps.
impl Driver {
    fn open_journal(
        config: Config,
        options: Options,
        storage: &impl StorageWriter,
        seed: u64,
    ) -> (Self, Applier<Extended<Journal>>) {
        let conditions = Conditions::new(Logger::root(Discard, o!()));
        Self::open(config, options, Extended::default(), storage, conditions, seed).unwrap()
    }

    fn run(&mut self, outgoing: &mut Outgoing) {
        self.propose();
        self.handle_ready();
        self.end_turn(false, drop);
        outgoing.append(&mut self.outbox);
    }

    fn propose(&mut self) {
        main_loop::propose(self, Duration::ZERO).unwrap();
    }

    fn tick(&mut self) {
        main_loop::tick(self);
    }

    fn handle_ready(&mut self) {
        main_loop::handle_ready(self, false).unwrap();
    }

    fn receive(&mut self, envelope: Envelope) {
        if let Some(envelope) = self.before_step(envelope, &crate::clock::SystemClock::new()) {
            self.raw.step(envelope).or_else(|error| self.on_step_error(error)).unwrap();
        }
    }

    fn report_written(&mut self, report: WriteReport) {
        main_loop::on_written(self, report);
    }

    fn report_applied(&mut self, report: ApplyReport) {
        main_loop::on_applied(self, report);
    }

    fn admit_commands(&mut self, commands: &[&str], term: Option<Term>, waiter: Waiter) {
        let commands = commands.iter().map(|command| Bytes::copy_from_slice(command.as_bytes())).collect();
        self.proposals.admit(Proposal { commands, term, waiter }, &self.raw, &mut self.context);
    }

    fn submit(&mut self, command: &str) -> Ticket<usize> {
        let (waiter, ticket) = one();
        self.admit_commands(&[command], None, waiter);
        self.propose();
        ticket
    }

    fn query(&mut self, consistency: Consistency) -> Ticket<Vec<String>> {
        let (waiter, ticket) = one();
        let read = Read { kind: ReadKind::Query(Box::new(())), consistency, waiter };
        self.reads.admit(read, self.raw.leader(), &mut self.context);
        ticket
    }

    fn transfer_leader(&mut self, to: u64) -> Ticket<()> {
        let (completion, ticket) = Completion::ticket();
        self.transfers.request(NodeId(to), completion, &mut self.raw, &self.context);
        ticket
    }

    fn take_write_jobs(&mut self) -> Vec<WriteJob> {
        mem::take(&mut self.writes.jobs)
    }

    fn take_apply_jobs(&mut self) -> Vec<ApplyJob> {
        mem::take(&mut self.dispatch.jobs)
    }

    fn make_snapshot(&mut self, task: SnapshotTask) {
        let made = task.run(Arc::default()).unwrap();
        self.on_snapshot_made(made);
    }
}

impl Member {
    fn new(config: Config, storage: &MemStorage, options: &Options) -> Self {
        let seed = config.id.0;
        Self::with_seed(config, storage, options, seed)
    }

    fn with_seed(config: Config, storage: &MemStorage, options: &Options, seed: u64) -> Self {
        let (driver, applier) = Driver::open_journal(config, options.clone(), storage, seed);
        Self { driver, writer: Writer::new(storage.clone()), applier }
    }

    /// Sends the node's messages and executes its write jobs, but not its apply jobs.
    fn write(&mut self, outgoing: &mut Outgoing) {
        loop {
            self.driver.run(outgoing);
            if self.driver.writes.jobs.is_empty() && !self.driver.has_work() {
                return;
            }
            let written = self.writer.run(self.driver.take_write_jobs()).unwrap();
            self.driver.report_written(written);
        }
    }

    /// Sends the node's messages and executes all of its jobs. Leaves snapshots to the test, except the initial one.
    fn run(&mut self, outgoing: &mut Outgoing) {
        loop {
            self.write(outgoing);
            let jobs = self.driver.take_apply_jobs();
            if jobs.is_empty() {
                return;
            }
            self.driver.report_applied(self.applier.run_all(jobs).unwrap());
            if self.driver.snapshots.compaction.awaits_initial
                && let Some(task) = self.driver.take_snapshot_task()
            {
                self.driver.make_snapshot(task);
            }
        }
    }

    /// Takes a snapshot if one is due, and returns whether it did.
    fn make_snapshot(&mut self) -> bool {
        let Some(task) = self.driver.take_snapshot_task() else { return false };
        self.keep(task);
        true
    }

    fn keep(&mut self, task: SnapshotTask) {
        self.driver.make_snapshot(task);
        self.run(&mut Outgoing::default());
    }
}

fn node(id: NodeId, storage: &MemStorage, options: &Options) -> Member {
    // Keep no entries in memory, so that a follower that is behind needs a snapshot.
    let config = Config { max_log_bytes_in_memory: 0, ..Config::new(id) };
    Member::new(config, storage, options)
}

impl Cluster {
    /// Creates `size` nodes, the first of which is the leader.
    fn new(size: u64, options: &Options) -> Self {
        let voters: Vec<_> = (1..=size).map(NodeId).collect();
        let storages: Vec<_> = voters.iter().map(|_| MemStorage::with_voters(voters.clone())).collect();
        let nodes = voters.iter().zip(&storages).map(|(id, storage)| node(*id, storage, options));
        let nodes = nodes.collect();
        let (cut_off, stalled) = (BTreeSet::new(), BTreeSet::new());
        let mut cluster = Self { nodes, storages, cut_off, stalled, is_lost: |_| false };
        cluster.node(1).raw.campaign().unwrap();
        cluster.settle();
        assert_eq!(cluster.node(1).status().core.role, StateRole::Leader);
        cluster
    }

    fn node(&mut self, id: usize) -> &mut Driver {
        &mut self.nodes[id - 1].driver
    }

    /// Adds a node that is not a member yet and knows the three initial members.
    fn join(&mut self) {
        let id = NodeId(self.nodes.len() as u64 + 1);
        let storage = MemStorage::with_voters([1, 2, 3].map(NodeId));
        self.nodes.push(node(id, &storage, &options()));
        self.storages.push(storage);
    }

    fn propose(&mut self, id: usize, command: &'static str) -> Ticket<usize> {
        self.node(id).submit(command)
    }

    fn query(&mut self, id: usize) -> Ticket<Vec<String>> {
        self.node(id).query(Consistency::Linearizable)
    }

    fn restart(&mut self, id: usize) {
        self.nodes[id - 1] = node(NodeId(id as u64), &self.storages[id - 1], &options());
    }

    /// Runs all nodes and delivers all messages, until there is nothing left to do. Returns the delivered
    /// messages.
    fn settle(&mut self) -> Vec<Envelope> {
        let mut carried = Vec::new();
        loop {
            let mut outgoing = Outgoing::default();
            for (node, id) in self.nodes.iter_mut().zip(1..) {
                if self.stalled.contains(&id) { node.write(&mut outgoing) } else { node.run(&mut outgoing) }
            }
            if outgoing.is_empty() {
                return carried;
            }
            for envelope in outgoing {
                let is_cut = [envelope.from, envelope.to].iter().any(|node| self.cut_off.contains(&node.0));
                if is_cut || (self.is_lost)(&envelope) {
                    continue;
                }
                carried.push(envelope.clone());
                let to = usize::try_from(envelope.to.0).unwrap();
                // Some members may not be running yet.
                if let Some(node) = self.nodes.get_mut(to - 1) {
                    node.driver.receive(envelope);
                }
            }
        }
    }

    fn tick(&mut self, count: u32) {
        for _ in 0..count {
            self.nodes.iter_mut().for_each(|node| node.driver.tick());
            self.settle();
        }
    }

    fn lines(&mut self, id: usize) -> Vec<String> {
        self.nodes[id - 1].applier.state_machine().inner.lines.clone()
    }
}

fn rejected<T>(reason: RejectionReason, leader: Option<u64>) -> Outcome<T> {
    Outcome::rejected(reason, leader.map(NodeId))
}

#[test]
fn end_batch_runs_once_before_responses() {
    let mut cluster = Cluster::new(1, &options());
    let batches = Arc::clone(&cluster.nodes[0].applier.state_machine().batches);
    let before = batches.load(Ordering::Relaxed);
    let (told, outcomes) = unbounded();
    for command in ["a", "b", "c"] {
        let (batches, told) = (Arc::clone(&batches), told.clone());
        let tell = move |outcome| told.send((outcome, batches.load(Ordering::Relaxed))).unwrap();
        cluster.propose(1, command).on_done(tell);
    }
    cluster.settle();
    let outcomes: Vec<_> = outcomes.try_iter().collect();
    assert_eq!(outcomes, [1, 2, 3].map(|line| (Outcome::Applied(line), before + 1)));
}

#[test]
fn leaderless_node_rejects_proposals_and_queues_queries() {
    let mut cluster = Cluster::new(3, &managed(options()));
    cluster.cut_off = [1, 2, 3].into();
    cluster.tick(30);
    let (mut proposal, mut query) = (cluster.propose(2, "a"), cluster.query(2));
    assert_eq!(proposal.try_take(), Some(rejected(RejectionReason::NoLeader, None)));
    cluster.tick(3);
    assert_eq!(query.try_take(), None);
    cluster.cut_off.clear();
    cluster.tick(40);
    assert_eq!(query.try_take(), Some(Outcome::Applied(vec![])));
}

#[test]
fn query_without_a_quorum_times_out() {
    let mut cluster = Cluster::new(3, &managed(options()));
    cluster.cut_off.insert(1);
    let mut query = cluster.query(1);
    cluster.tick(100);
    assert_eq!(query.try_take(), None);
    cluster.tick(1);
    assert_eq!(query.try_take(), Some(rejected(RejectionReason::ReadTimeout, None)));
    assert_eq!(cluster.node(1).status().waiting_queries, 0);
}

#[test]
fn concurrent_queries_share_one_read_index() {
    let mut cluster = Cluster::new(3, &options());
    let mut queries: Vec<_> = (0..5).map(|_| cluster.query(2)).collect();
    let carried = cluster.settle();
    let is_read = |envelope: &&Envelope| matches!(envelope.message, Message::ReadIndex { .. });
    assert_eq!(carried.iter().filter(is_read).count(), 1);
    assert!(queries.iter_mut().all(|query| query.try_take() == Some(Outcome::Applied(vec![]))));
}

#[test]
fn query_waits_until_the_read_index_is_applied() {
    let mut cluster = Cluster::new(3, &options());
    cluster.is_lost =
        |envelope| envelope.to == NodeId(2) && matches!(envelope.message, Message::AppendRequest { .. });
    let mut proposal = cluster.propose(1, "a");
    cluster.settle();
    assert_eq!(proposal.try_take(), Some(Outcome::Applied(1)));
    let mut query = cluster.query(2);
    cluster.settle();
    assert_eq!(query.try_take(), None, "the leader responded, but this node lacks an entry");
    cluster.is_lost = |_| false;
    cluster.tick(5);
    assert_eq!(query.try_take(), Some(Outcome::Applied(vec!["a".to_owned()])));
}

#[test]
fn lost_read_index_request_is_retried_with_the_same_leader() {
    let mut cluster = Cluster::new(3, &options());
    cluster.is_lost = |envelope| matches!(envelope.message, Message::ReadIndex { .. });
    let mut query = cluster.query(2);
    cluster.settle();
    cluster.is_lost = |_| false;
    cluster.tick(25);
    assert_eq!(query.try_take(), Some(Outcome::Applied(vec![])));
}

#[test]
fn lost_read_is_retried_with_next_leader() {
    let mut cluster = Cluster::new(3, &managed(options()));
    cluster.cut_off.insert(1);
    let mut query = cluster.query(1);
    // The other nodes elect a leader and continue without the first one.
    cluster.tick(40);
    let mut proposal = cluster.propose(2, "a");
    cluster.settle();
    assert!(matches!(proposal.try_take(), Some(Outcome::Applied(_))));
    assert_eq!(query.try_take(), None);
    cluster.cut_off.clear();
    cluster.tick(9);
    assert_eq!(query.try_take(), Some(Outcome::Applied(vec!["a".to_owned()])));
}

#[test]
fn panicked_snapshot_is_counted_and_retried() {
    let mut cluster = Cluster::new(1, &Options { compact_after_bytes: 150, ..options() });
    let fail: crate::consensus::WriteSnapshotFn = Box::new(|_| panic!("no memory"));
    assert!(cluster.node(1).take_snapshot_task().is_none());
    for _ in 0..4 {
        cluster.propose(1, "x").on_done(drop);
        cluster.settle();
    }
    let task = cluster.node(1).take_snapshot_task().unwrap();
    cluster.nodes[0].keep(SnapshotTask { write: fail, ..task });
    assert_eq!(cluster.node(1).context.counters.snapshots_failed, 1);
    cluster.tick(99);
    assert!(cluster.node(1).take_snapshot_task().is_none());
    cluster.tick(1);
    assert!(cluster.nodes[0].make_snapshot());
    assert_eq!(cluster.node(1).context.counters.snapshots_created, 2, "the initial snapshot and the retry");
}

#[test]
fn invalid_messages_are_counted_and_ignored() {
    let mut cluster = Cluster::new(3, &options());
    let term = cluster.node(1).status().core.hard_state.term;
    let nonsense = [
        Envelope {
            from: NodeId(9),
            to: NodeId(7),
            term,
            message: Message::CommitNotice { commit: LogIndex(1) },
        },
        Envelope {
            from: NodeId(9),
            to: NodeId(1),
            term,
            message: Message::AppendAccepted { matched: LogIndex(u64::MAX) },
        },
        Envelope {
            from: NodeId(1),
            to: NodeId(1),
            term,
            message: Message::VoteResponse { granted: true, committed: None },
        },
        Envelope {
            from: NodeId(2),
            to: NodeId(1),
            term,
            message: Message::CommitNotice { commit: LogIndex(u64::MAX) },
        },
        Envelope {
            from: NodeId(2),
            to: NodeId(1),
            term: Term::ZERO,
            message: Message::ReadIndex { token: Bytes::from_static(b"?") },
        },
    ];
    for envelope in nonsense {
        cluster.node(1).receive(envelope);
    }
    assert_eq!(cluster.node(1).context.counters.messages_rejected, 4);
    let mut ticket = cluster.propose(1, "a");
    cluster.settle();
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(1)));
}

#[test]
fn requests_beyond_max_pending_requests_are_rejected() {
    let mut cluster = Cluster::new(1, &Options { max_pending_requests: 2, ..options() });
    let mut tickets: Vec<_> = ["a", "b", "c"].map(|command| cluster.propose(1, command)).into();
    let mut queries: Vec<_> = (0..3).map(|_| cluster.query(1)).collect();
    assert_eq!(tickets[2].try_take(), Some(rejected(RejectionReason::Busy, Some(1))));
    assert_eq!(queries[2].try_take(), Some(rejected(RejectionReason::Busy, Some(1))));
    cluster.settle();
    assert_eq!(tickets[1].try_take(), Some(Outcome::Applied(2)));
    assert!(queries[1].try_take().is_some());
}
