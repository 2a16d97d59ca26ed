//! Tests that run individual loop iterations with a manual clock.

use std::cell::Cell;

use bytes::Bytes;
use parking_lot::Mutex;
use slog::{Discard, Logger, o};

use super::*;
use crate::{
    Component, Consistency, Handle, NodeStatus, Options, Outcome, RejectionReason, Ticket,
    applier::{ApplyJob, pool::ApplyTask},
    clock::{SystemClock, Ticker},
    consensus::{
        ChangeStep, ConfChange, Config, EntryId, Envelope, LogIndex, MemStorage, Membership, Message, NodeId,
        Snapshot, StateRole, Term,
    },
    driver::inputs::Control,
    env::channel::unbounded,
    group::GroupId,
    health::Conditions,
    host::{event::LoopSender, quiesce::node::Quiescence, running_node::WriteMode, shared::Shared},
    internals::HandleExt as _,
    snapshotter::Snapshotter,
    tests::Journal,
    transport::{Inbox as _, Transport},
    util::{blocking_pool::BlockingPool, latch::LatchGuard},
    writer::Writer,
};

mod leases;
mod notices;
mod shared_batches;

/// A clock that the test advances.
pub(crate) struct ManualClock {
    pub(crate) now: Cell<Duration>,
    /// A simulated process pause that starts after the next call to `now`.
    pause: Cell<Duration>,
}

impl ManualClock {
    fn pass(&self, time: Duration) {
        self.now.set(self.now.get() + time);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Duration {
        let now = self.now.get();
        self.pass(self.pause.take());
        now
    }
}

#[derive(Clone, Default)]
pub(crate) struct Sent(pub(crate) Arc<Mutex<Vec<Envelope>>>);

impl Sent {
    fn count(&self, name: &str) -> usize {
        self.0.lock().iter().filter(|envelope| envelope.message.name() == name).count()
    }
}

impl Transport for Sent {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        self.0.lock().append(messages);
    }

    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }
}

/// A single-node loop. The test thread runs both the loop and the applier.
pub(crate) struct Bench {
    main_loop: MainLoop<ManualClock>,
    pub(crate) handle: Handle<Journal>,
    pub(crate) sent: Sent,
}

const KEY: NodeKey = NodeKey(0);
/// Per-iteration limit, applied separately to requests and to other events.
const LIMIT: usize = 10;
pub(crate) const TICK: Duration = Duration::from_millis(50);

impl Bench {
    /// Creates node 1 of a cluster with `size` nodes.
    fn new(size: u64) -> Self {
        Self::with_config(size, Config::new(NodeId(1)))
    }

    fn with_config(size: u64, config: Config) -> Self {
        Self::with_options(size, config, &Options::default())
    }

    fn with_options(size: u64, config: Config, options: &Options) -> Self {
        let mut options = Options { tick: TICK, ..options.clone() };
        options.overrides.max_events_per_iteration = LIMIT;
        Self::open(config, &options, MemStorage::with_voters((1..=size).map(NodeId)), Duration::ZERO, 1)
    }

    /// Starts a node at the time `now`.
    pub(crate) fn open(
        config: Config,
        options: &Options,
        storage: MemStorage,
        now: Duration,
        seed: u64,
    ) -> Self {
        let conditions = Conditions::new(Logger::root(Discard, o!()));
        let mut options = options.clone();
        // Another thread would write the initial snapshot, and report it at an unpredictable time. Take none, unless
        // the test asks for snapshots.
        if options.compact_after_bytes == Options::default().compact_after_bytes {
            options.compact_after_bytes = usize::MAX;
        }
        let (driver, applier) =
            Driver::open(config, options.clone(), Journal::default(), &storage, conditions, seed).unwrap();
        let ((events, receiver), sent, alive) = (unbounded(), Sent::default(), || LatchGuard::new().0);
        let to_loop = LoopSender { node: KEY, events };
        let shared = Arc::new(Shared::new(
            &driver,
            Arc::clone(&applier.activity),
            to_loop,
            SystemClock::new(),
            Arc::new(NodeMetrics::new()),
        ));
        let node = RunningNode {
            driver,
            shared: Arc::clone(&shared),
            transport: Box::new(sent.clone()),
            writer: WriteMode::Inline(Box::new(Writer::new(storage))),
            applier: ApplyTask::new(
                applier,
                shared.applier_reporter(),
                Arc::clone(&shared.metrics),
                GroupId::DEFAULT,
                alive(),
            ),
            snapshotter: Snapshotter::new(
                BlockingPool::new("test".to_owned(), 1),
                shared.to_loop.reporter(|made| Event::Control(Control::SnapshotMade(Box::new(made)))),
                alive(),
            ),
            quiescence: Quiescence::default(),
            ticker: Ticker::new(options.tick, now),
            timer: None,
            is_flush_due: false,
            _alive: alive(),
        };
        let mut main_loop = MainLoop::new(
            LoopReceiver::new(receiver, false),
            LIMIT,
            ManualClock { now: Cell::new(now), pause: Cell::default() },
            Arc::clone(&shared.metrics),
        );
        main_loop.nodes.insert(KEY, Box::new(node));
        Self { main_loop, handle: Handle::new(shared), sent }
    }

    pub(crate) fn node(&self) -> &RunningNode {
        &self.main_loop.nodes.running[&KEY]
    }

    pub(crate) fn node_mut(&mut self) -> &mut RunningNode {
        self.main_loop.nodes.running.get_mut(&KEY).unwrap()
    }

    fn iterate(&mut self) {
        for task in self.main_loop.iterate(Duration::ZERO).applies {
            while task.run() {}
        }
    }

    /// Sets the clock, and iterates until the loop would wait.
    pub(crate) fn run_at(&mut self, now: Duration) {
        self.main_loop.clock.now.set(now);
        while !self.main_loop.events.is_empty()
            || self.main_loop.nodes.time_to_wait(&self.main_loop.clock).is_zero()
        {
            self.iterate();
        }
    }

    fn run(&mut self) {
        self.run_at(self.main_loop.clock.now.get());
    }

    fn pass(&self, time: Duration) {
        self.main_loop.clock.pass(time);
    }

    fn status(&self) -> NodeStatus {
        self.node().driver.status()
    }

    fn propose(&self, count: usize) {
        (0..count).for_each(|_| drop(self.handle.propose("x")));
    }

    fn deliver(&self, message: Message) {
        self.handle.deliver(Envelope { from: NodeId(2), to: NodeId(1), term: Term(5), message });
    }

    fn stop(&self) {
        self.handle.fail(StopReason::Requested);
    }

    /// Responds to all messages sent to n2, as an up-to-date follower would.
    fn answer(&self) {
        for Envelope { to, term, message, .. } in self.sent.0.lock().drain(..) {
            let answer = if let Message::PreVoteRequest { .. } = message {
                Message::PreVoteResponse { granted: true, committed: None }
            } else if let Message::VoteRequest { .. } = message {
                Message::VoteResponse { granted: true, committed: None }
            } else if let Message::AppendRequest { previous, entries, .. } = message {
                Message::AppendAccepted { matched: entries.last_id().unwrap_or(previous).index }
            } else if let Message::Heartbeat { echo, .. } = message {
                Message::HeartbeatResponse { echo, applied: None }
            } else {
                continue;
            };
            if to == NodeId(2) {
                let envelope = Envelope { from: to, to: NodeId(1), term, message: answer };
                self.handle.deliver(envelope);
            }
        }
    }

    fn heartbeat() -> Message {
        Message::Heartbeat { commit: LogIndex::ZERO, leader_commit: LogIndex::ZERO, echo: Bytes::new() }
    }
}

/// Client requests and messages from peers shared one queue. A flood of requests delayed the heartbeats
/// until the followers elected another leader.
/// <https://github.com/databendlabs/openraft/commit/1f3bf203>
#[test]
fn client_flood_starves_neither_peers_nor_ticks() {
    let mut bench = Bench::new(3);
    bench.propose(1_000);
    for turn in 1..=20_u64 {
        bench.deliver(Bench::heartbeat());
        bench.pass(TICK);
        bench.iterate();
        assert_eq!(bench.status().counters.ticks, turn);
    }
    assert_eq!(
        bench.sent.count("heartbeat_response"),
        20,
        "each heartbeat gets a response in the same iteration"
    );
    assert_eq!(bench.handle.status().queued_requests, 1_000 - 20 * 10);
    assert_eq!(bench.status().core.leader, Some(NodeId(2)));
}

#[test]
fn handle_knows_the_leader_until_the_node_stops() {
    let mut bench = Bench::new(3);
    assert_eq!(bench.handle.leader(), None);
    bench.deliver(Bench::heartbeat());
    bench.iterate();
    assert_eq!(bench.handle.leader(), Some(NodeId(2)));
    bench.stop();
    bench.iterate();
    assert_eq!(bench.handle.leader(), None);
}

#[test]
fn peer_flood_does_not_starve_ticks() {
    let mut bench = Bench::new(3);
    bench.propose(1);
    (0..100).for_each(|_| bench.deliver(Bench::heartbeat()));
    bench.pass(TICK);
    bench.iterate();
    let status = bench.handle.status();
    assert_eq!((status.queued_messages, status.queued_requests, status.counters.ticks), (100 - LIMIT, 0, 1));
}

#[test]
fn queues_are_bounded_and_drained_by_the_loop() {
    let mut options = Options { max_pending_requests: 2, ..Options::default() };
    options.overrides.max_pending_messages = 3;
    let mut bench = Bench::with_options(3, Config::new(NodeId(1)), &options);
    for round in 1..=2 {
        bench.propose(2);
        assert!(matches!(bench.handle.propose("x").try_take(), Some(Outcome::Rejected(_))));
        (0..4).for_each(|_| bench.deliver(Bench::heartbeat()));
        let status = bench.handle.status();
        assert_eq!(
            (status.queued_requests, status.queued_messages, status.counters.messages_dropped),
            (2, 3, round)
        );
        bench.run();
    }
}

#[test]
fn full_queue_accepts_acknowledged_snapshot() {
    let mut options = Options::default();
    options.overrides.max_pending_messages = 3;
    let bench = Bench::with_options(3, Config::new(NodeId(1)), &options);
    (0..4).for_each(|_| bench.deliver(Bench::heartbeat()));
    let snapshot = Snapshot {
        last: EntryId::new(1, 9),
        membership: Membership::of_voters([1, 2, 3].map(NodeId)),
        data: Bytes::new().into(),
    };
    bench.deliver(Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None });
    let status = bench.handle.status();
    assert_eq!((status.queued_messages, status.counters.messages_dropped), (4, 1));
}

#[test]
fn long_pause_does_not_make_a_follower_drop_its_leader() {
    let mut bench = Bench::new(3);
    bench.deliver(Bench::heartbeat());
    bench.iterate();
    // Simulate a one-minute process suspension, which is much longer than an election timeout.
    bench.pass(Duration::from_secs(60));
    bench.deliver(Bench::heartbeat());
    for _ in 0..3 {
        bench.iterate();
    }
    let status = bench.status();
    assert_eq!(status.counters.ticks, 1);
    assert_eq!(status.core.leader, Some(NodeId(2)));
}

#[test]
fn commands_of_one_iteration_go_through_the_log_as_one_batch() {
    let mut bench = Bench::new(1);
    bench.handle.campaign();
    bench.run();
    let before = bench.status().counters;
    bench.propose(LIMIT);
    bench.run();
    let after = bench.status().counters;
    assert_eq!(after.entries_applied - before.entries_applied, LIMIT as u64);
    assert!(after.readys - before.readys <= 2, "one to write, one to apply");
}

#[test]
fn status_shows_membership_change_before_next_tick() {
    let mut bench = Bench::new(1);
    bench.handle.campaign();
    bench.run();
    let mut ticket = bench.handle.change_membership(ConfChange::single(ChangeStep::AddLearner(NodeId(2))));
    bench.run();
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(bench.handle.status().core.membership)));
}

#[test]
fn state_machine_is_not_called_after_failed_restore() {
    let mut bench = Bench::new(1);
    let restore = ApplyJob::Restore { last: EntryId::new(1, 9), data: vec![0xff].into() };
    bench.node_mut().driver.apply_jobs().push(restore);
    let mut query = bench.handle.query_at((), Consistency::Local);
    bench.iterate();
    assert_eq!(query.try_take(), Some(Outcome::rejected(RejectionReason::Stopped, None)));
}

/// The timer thread kept running after the node had been stopped. In another implementation, ticks were
/// lost while the main loop was busy.
/// <https://github.com/databendlabs/openraft/commit/f41729a1>
/// <https://github.com/etcd-io/raft/commit/6315e22>
#[test]
fn stop_preempts_and_rejects_queued_requests() {
    let mut bench = Bench::new(1);
    bench.propose(1_000);
    let mut queued = bench.handle.propose("x");
    bench.stop();
    bench.iterate();
    assert!(matches!(bench.handle.stop_reason(), Some(StopReason::Requested)));
    let rejected = Some(Outcome::rejected(RejectionReason::Stopped, None));
    assert_eq!(bench.handle.propose("x").try_take(), rejected);
    bench.run();
    assert_eq!(queued.try_take(), rejected);
}

/// Messages from peers and reports from the node's own threads shared one bounded queue. When it was
/// full, the main loop and these threads waited for each other (a deadlock).
/// <https://github.com/deventlab/d-engine/issues/413>
#[test]
fn full_message_queue_does_not_block_internal_reports() {
    let mut bench = Bench::with_options(
        1,
        Config::new(NodeId(1)),
        &Options { compact_after_bytes: 1, ..Options::default() },
    );
    let fill = |bench: &Bench| {
        let (from, to, term) = (NodeId(2), NodeId(1), Term::ZERO);
        (0..5_000)
            .for_each(|_| bench.handle.deliver(Envelope { from, to, term, message: Bench::heartbeat() }));
    };
    bench.handle.campaign();
    // Each entry makes a snapshot due.
    while bench.node().snapshotter.latest.is_none() {
        fill(&bench);
        bench.iterate();
    }
    fill(&bench);
    // The thread finishes although the loop does not run.
    while bench.node().snapshotter.pool.tasks() > 0 {
        std::thread::yield_now();
    }
    bench.run();
    assert_eq!(bench.status().counters.snapshots_created, 1);
}

#[test]
fn slow_iteration_warns_if_it_risks_an_election() {
    let mut bench = Bench::new(3);
    let half_timeout = TICK * Config::new(NodeId(1)).election_ticks / 2;
    let mut is_slow_with = |message: Option<Message>, pause| {
        message.into_iter().for_each(|message| bench.deliver(message));
        bench.main_loop.clock.pause.set(pause);
        bench.iterate();
        bench.node().driver.conditions().event_counts().contains_key("slow_loop")
    };
    assert!(!is_slow_with(None, half_timeout + TICK), "there is no leader");
    assert!(!is_slow_with(Some(Bench::heartbeat()), half_timeout), "no follower times out");
    assert!(is_slow_with(Some(Bench::heartbeat()), half_timeout + TICK));
}

#[test]
fn transport_panic_is_attributed_to_the_transport() {
    struct Broken;
    impl Transport for Broken {
        fn send(&mut self, _messages: &mut Vec<Envelope>) {
            panic!("no route");
        }

        fn max_message_bytes(&self) -> usize {
            usize::MAX
        }
    }
    let mut bench = Bench::new(3);
    bench.node_mut().transport = Box::new(Broken);
    bench.handle.campaign();
    bench.iterate();
    let reason = bench.handle.stop_reason().unwrap();
    assert!(matches!(reason, StopReason::Panicked { part: Component::Transport, .. }), "{reason}");
}

#[test]
fn messages_left_by_transport_are_not_resent() {
    struct Copying(Sent);
    impl Transport for Copying {
        fn send(&mut self, messages: &mut Vec<Envelope>) {
            self.0.send(&mut messages.clone());
        }

        fn max_message_bytes(&self) -> usize {
            usize::MAX
        }
    }
    let mut bench = Bench::new(3);
    bench.node_mut().transport = Box::new(Copying(bench.sent.clone()));
    for _ in 0..3 {
        bench.deliver(Bench::heartbeat());
        bench.run();
    }
    assert_eq!(bench.sent.count("heartbeat_response"), 3);
}
