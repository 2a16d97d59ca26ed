//! Single turns of the loop, at times that the test sets.

use std::{cell::Cell, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use slog::{Discard, Logger, o};

use super::*;
use crate::{
    consensus::{Config, Envelope, LogIndex, MemStorage, Message, NodeId, Term},
    runtime::{
        driver::{Driver, jobs::Questions},
        main_loop::{
            executors::{ApplyExecutor, WriteExecutor},
            mailbox::{Control, PeerEvent, Request, Senders, channels},
            stall_detector::StallDetector,
        },
        metrics::NodeMetrics,
        options::Options,
        request::{
            completion::Completion,
            consistency::Consistency,
            outcome::{Outcome, RefusalReason},
        },
        scheduler::LoopWaker,
        status::NodeStatus,
        test_state_machine::Journal,
    },
    transport::Transport,
    util::latch::LatchGuard,
};

mod leases;
mod notices;
mod stalls;

/// A clock that the test moves.
pub(crate) struct ManualClock {
    pub(crate) now: Cell<Duration>,
    /// A pause of the process that begins after the next call of `now`.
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
}

/// A node whose loop the test runs. It writes and applies in line.
pub(crate) struct Bench {
    pub(crate) node: Parts<MemStorage, ManualClock>,
    pub(crate) senders: Senders,
    pub(crate) sent: Sent,
}

pub(crate) const TICK: Duration = Duration::from_millis(50);

impl Bench {
    /// Creates node 1 of a cluster with `size` nodes.
    fn new(size: u64) -> Self {
        Self::with_config(size, Config::new(NodeId(1), 1))
    }

    fn with_config(size: u64, config: Config) -> Self {
        Self::with_options(size, config, &Options::default())
    }

    fn with_options(size: u64, config: Config, options: &Options) -> Self {
        let mut options = Options { tick: TICK, ..options.clone() };
        (options.overrides.max_requests_per_turn, options.overrides.max_messages_per_turn) = (10, 5);
        Self::open(config, &options, MemStorage::with_voters((1..=size).map(NodeId)), Duration::ZERO)
    }

    /// Starts a node at the time `now`.
    pub(crate) fn open(config: Config, options: &Options, storage: MemStorage, now: Duration) -> Self {
        let logger = Logger::root(Discard, o!());
        let (driver, writer, applier) =
            Driver::open(config, options.clone(), Journal::default(), storage, logger.clone()).unwrap();
        let (senders, mailbox) = channels(&driver, &LoopWaker::NOOP, Arc::new(NodeMetrics::new()));
        let sent = Sent::default();
        let effects = NodeEffects {
            transport: Box::new(sent.clone()),
            apply_time: Some(Duration::ZERO),
            clients: applier.clients(),
            writer: WriteExecutor::InLine(Box::new(writer)),
            applier: ApplyExecutor::InLine(Box::new(applier)),
            to_control: senders.control.clone(),
            clock: ManualClock { now: Cell::new(now), pause: Cell::default() },
            metrics: Arc::clone(&senders.shared.metrics),
            stall_detector: StallDetector::new(TICK, crate::health::Conditions::new(logger)),
            snapshots: BlockingPool::new("test".to_owned(), 1),
            snapshot: None,
            registration: None,
        };
        let node = Parts {
            main_loop: MainLoop::new(driver, mailbox, now),
            effects,
            request_sender: Arc::clone(&senders.requests),
            shared: Arc::clone(&senders.shared),
            apply_queue: Arc::default(),
            permit: None,
            stop_timeout: options.overrides.stop_timeout,
            ends: BlockingPool::new("test".to_owned(), 1),
            alive: LatchGuard::new().0,
        };
        Self { node, senders, sent }
    }

    pub(crate) fn turn(&mut self) {
        self.try_turn().unwrap();
    }

    fn try_turn(&mut self) -> Result<(), StopReason> {
        let now = self.node.effects.now();
        self.node.effects.apply_time = Some(Duration::ZERO);
        self.node.take_turn(now).map(drop)
    }

    fn pass(&self, time: Duration) {
        self.node.effects.clock.pass(time);
    }

    fn status(&self) -> NodeStatus {
        self.node.main_loop.driver().status()
    }

    fn propose(&self, count: usize) {
        for _ in 0..count {
            let completion = Completion::<usize>::callback(drop);
            let request = Request::Propose { command: Bytes::from_static(b"x"), client: completion.into() };
            assert!(self.senders.requests.send(request).is_ok());
        }
    }

    fn deliver(&self, message: Message) {
        let envelope = Envelope { from: NodeId(2), to: NodeId(1), term: Term(5), message };
        assert!(self.senders.peers.send(PeerEvent::Message(envelope)).is_ok());
    }

    /// Answers all messages to n2, as a follower with an up-to-date log would.
    fn answer(&self) {
        for Envelope { to, term, message, .. } in self.sent.0.lock().drain(..) {
            let answer = if let Message::PreVoteRequest { .. } = message {
                Message::PreVoteResponse { granted: true, committed: None }
            } else if let Message::VoteRequest { .. } = message {
                Message::VoteResponse { granted: true, committed: None }
            } else if let Message::AppendRequest { previous, entries, .. } = message {
                Message::AppendAccepted { matched: entries.last_id().unwrap_or(previous).index }
            } else if let Message::Heartbeat { echo, .. } = message {
                Message::HeartbeatResponse { echo }
            } else {
                continue;
            };
            if to == NodeId(2) {
                let envelope = Envelope { from: to, to: NodeId(1), term, message: answer };
                assert!(self.senders.peers.send(PeerEvent::Message(envelope)).is_ok());
            }
        }
    }

    fn heartbeat() -> Message {
        Message::Heartbeat { commit: LogIndex::ZERO, echo: Bytes::new() }
    }
}

#[test]
fn i7_a_flood_of_clients_keeps_neither_peers_nor_ticks_waiting() {
    let mut bench = Bench::new(3);
    bench.propose(1_000);
    for turn in 1..=20_u64 {
        bench.deliver(Bench::heartbeat());
        bench.pass(TICK);
        bench.turn();
        assert_eq!(bench.status().counters.ticks, turn);
    }
    assert_eq!(
        bench.sent.count("heartbeat_response"),
        20,
        "each heartbeat is answered in the turn in which it came"
    );
    assert_eq!(bench.senders.requests.len(), 1_000 - 20 * 10);
    assert_eq!(bench.status().core.leader, Some(NodeId(2)));
}

#[test]
fn i7_a_flood_of_peers_keeps_neither_clients_nor_ticks_waiting() {
    let mut bench = Bench::new(3);
    for _ in 0..100 {
        bench.deliver(Bench::heartbeat());
    }
    bench.propose(1);
    bench.pass(TICK);
    bench.turn();
    assert_eq!(bench.senders.peers.len(), 95);
    assert_eq!(bench.senders.requests.len(), 0);
    assert_eq!(bench.status().counters.ticks, 1);
}

#[test]
fn after_a_long_pause_the_leader_is_heard_before_it_is_given_up() {
    let mut bench = Bench::new(3);
    bench.deliver(Bench::heartbeat());
    bench.turn();
    // This is as if the process had been suspended for a minute, which is much longer than an election timeout.
    bench.pass(Duration::from_secs(60));
    bench.deliver(Bench::heartbeat());
    for _ in 0..3 {
        bench.turn();
    }
    let status = bench.status();
    assert_eq!(status.counters.ticks, 1);
    assert_eq!(status.core.leader, Some(NodeId(2)));
}

#[test]
fn what_waits_in_one_turn_goes_through_the_log_as_one_batch() {
    let mut bench = Bench::new(1);
    bench.senders.control.send(Control::Campaign).unwrap();
    while bench.status().counters.entries_applied == 0 {
        bench.turn();
    }
    let before = bench.status();
    bench.propose(10);
    // Applying takes several turns if this thread loses its processor for a whole time slice.
    while bench.status().counters.entries_applied < before.counters.entries_applied + 10 {
        bench.turn();
    }
    assert!(bench.status().counters.readys - before.counters.readys <= 2, "one to write, one to apply");
}

#[test]
fn i6_it_stops_when_it_is_told_to_however_much_there_is_to_do() {
    let mut bench = Bench::new(1);
    bench.propose(1_000);
    (0..100).for_each(|_| bench.deliver(Bench::heartbeat()));
    bench.senders.control.send(Control::Stop).unwrap();
    assert!(matches!(bench.try_turn(), Err(StopReason::Requested)));
    assert_eq!((bench.senders.requests.len(), bench.senders.peers.len()), (1_000, 100));
}

#[test]
fn i3_a_request_that_is_still_queued_when_the_node_stops_is_refused() {
    let bench = Bench::new(1);
    let (completion, mut ticket) = Completion::<usize>::ticket();
    let request = Request::Propose { command: Bytes::from_static(b"x"), client: completion.into() };
    assert!(bench.senders.requests.send(request).is_ok());
    bench.node.close(StopReason::Requested);
    assert_eq!(ticket.try_take(), Some(Outcome::refused(RefusalReason::Stopped, None)));

    let (completion, _ticket) = Completion::<Vec<String>>::ticket();
    let request = Request::Query {
        questions: Questions::one(()),
        consistency: Consistency::Linearizable,
        client: completion.into(),
    };
    assert!(
        bench.senders.requests.send(request).is_err(),
        "no request can arrive after the last one was refused"
    );
}

/// In another library, messages from peers and reports of the node's own threads used the same bounded queue. When it
/// was full, the thread that made a snapshot waited for the loop, and the loop waited for that thread.
#[test]
fn j27_full_queue_of_messages_keeps_no_report_waiting() {
    let options = Options { compact_after_bytes: 1, ..Options::default() };
    let mut bench = Bench::with_options(1, Config::new(NodeId(1), 1), &options);
    bench.senders.control.send(Control::Campaign).unwrap();
    let heartbeat = || {
        let (from, to, term) = (NodeId(2), NodeId(1), Term::ZERO);
        PeerEvent::Message(Envelope { from, to, term, message: Bench::heartbeat() })
    };
    while bench.senders.peers.send_within(heartbeat(), 100).is_ok() {}
    // Each entry makes a snapshot due.
    while bench.node.effects.snapshot.is_none() {
        bench.turn();
    }
    while bench.senders.peers.send_within(heartbeat(), 100).is_ok() {}
    // The thread finishes although the loop takes no turn.
    let (thread, _) = bench.node.effects.snapshot.take().unwrap();
    assert!(thread.wait(Duration::from_secs(60)), "it waits for room in a queue");
    // The first turn processes the snapshot, and the second one the compaction of the log.
    bench.turn();
    bench.turn();
    assert_eq!(bench.status().counters.snapshots_made, 1);
    assert_eq!(bench.senders.peers.len(), 100 - 10, "and the messages have their turn too");
}

#[test]
fn a_transport_that_panics_is_told_from_the_core() {
    struct Broken;
    impl Transport for Broken {
        fn send(&mut self, _messages: &mut Vec<Envelope>) {
            panic!("no route");
        }
    }
    let mut bench = Bench::new(3);
    bench.node.effects.transport = Box::new(Broken);
    bench.senders.control.send(Control::Campaign).unwrap();
    let reason = bench.try_turn().unwrap_err();
    assert!(matches!(reason, StopReason::Panicked { part: Part::Transport, .. }), "{reason}");
}
