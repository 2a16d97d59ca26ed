//! Tests busy loops, whose own threads call a state machine that may block.

use std::io::Read;

use bytes::Bytes;
use quorate_consensus::{EntryId, WriteSnapshotFn};
use quorate_env::thread;
use quorate_node::{BoxError, Handle, Host, StateMachine, Ticket};
use quorate_simulated_os::os::{Process, channel::unbounded};

use super::*;

/// For how long a loop may be without a thread, plus the simulator's scheduling delays.
const AWAY_MAX: Duration = Duration::from_micros(2_500);

/// Responds with the thread that called it. The commands `panic` and `wait` make it misbehave, and a query sleeps.
#[derive(Clone, Default)]
struct Probe {
    gate: Gate,
}

impl StateMachine for Probe {
    type Reply = String;
    type Query = Duration;
    type Answer = String;

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<String, BoxError> {
        assert_ne!(&**command, b"panic", "it was told to");
        if &**command == b"wait" {
            self.gate.pass();
        }
        Ok(this_thread())
    }

    fn query(&self, time: Duration) -> String {
        if !time.is_zero() {
            sleep(time);
        }
        this_thread()
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _last: EntryId, _snapshot: &mut dyn Read) -> Result<(), BoxError> {
        Ok(())
    }
}

fn this_thread() -> String {
    format!("{:?}", thread::current().id())
}

/// The only node of its group.
struct Alone {
    node: Node<Probe>,
    handle: Handle<Probe>,
    gate: Gate,
    /// Only the loop's threads write to it.
    disk: Disk,
}

impl Alone {
    fn start(host: &Host) -> Self {
        let mut nodes = Nodes::new(1);
        nodes.host = Some(host.clone());
        Self::launch(&nodes)
    }

    fn launch(nodes: &Nodes) -> Self {
        let probe = Probe::default();
        let node = nodes.launch(N1, probe.clone());
        sleep(TICK);
        Self { handle: node.handle(), node, gate: probe.gate, disk: nodes.disk(N1) }
    }

    fn runs_on_loop(&self, ticket: Ticket<String>) -> bool {
        let thread = outcome(ticket).applied().unwrap();
        self.disk.gate.threads().contains(&thread)
    }

    /// Applies `count` commands, each after a `pause`, and returns how many ran on a thread of the loop.
    fn count_on_loop(&self, count: usize, pause: Duration) -> usize {
        let runs_on_loop = |_: &usize| {
            sleep(pause);
            self.runs_on_loop(self.handle.propose("x"))
        };
        (0..count).filter(runs_on_loop).count()
    }

    /// Keeps the loop busy until its thread applies the commands, as it then does with the next one.
    fn warm_up(&self) {
        self.count_on_loop(40, BUSY);
        assert_eq!(self.count_on_loop(1, BUSY), 1);
        sleep(BUSY);
    }
}

/// The pause between the commands of a busy node.
const BUSY: Duration = Duration::from_micros(100);

#[test]
fn busy_loop_runs_quick_commands_and_queries_itself() {
    simulate(|| {
        let alone = Alone::launch(&Nodes::new(1));
        alone.warm_up();
        assert!(alone.count_on_loop(1_000, BUSY) >= 990);
        sleep(BUSY);
        assert!(alone.runs_on_loop(alone.handle.query(Duration::ZERO)));
    });
}

#[test]
fn quiet_loop_leaves_commands_to_the_pool() {
    simulate(|| {
        let alone = Alone::launch(&Nodes::new(1));
        alone.warm_up();
        assert_eq!(alone.count_on_loop(20, MILLISECOND), 0);
    });
}

#[test]
fn short_burst_starts_no_standby() {
    simulate(|| assert_eq!(Alone::launch(&Nodes::new(1)).count_on_loop(10, BUSY), 0));
}

#[test]
fn loop_of_a_server_leaves_commands_to_the_pool() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        nodes.options.overrides.is_managed = true;
        assert_eq!(Alone::launch(&nodes).count_on_loop(100, BUSY), 0);
    });
}

#[test]
fn pool_does_the_work_if_no_standby_can_start() {
    simulate(|| {
        let alone = Alone::launch(&Nodes::new(1));
        Process::current().withhold_threads(true);
        assert_eq!(alone.count_on_loop(100, BUSY), 0);
        alone.node.stop().unwrap();
    });
}

#[test]
fn hung_call_on_the_loops_thread_delays_no_tick_and_no_other_node() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let [hung, other] = [(); 2].map(|()| Alone::start(&host));
        // The two threads swap roles in each round.
        for _ in 0..3 {
            hung.warm_up();
            hung.gate.close();
            let ticks = hung.handle.status().counters.ticks;
            let ticket = hung.handle.propose("wait");
            sleep(BUSY);
            takes(MILLISECOND..AWAY_MAX, || outcome(other.handle.propose("x")).applied().unwrap());
            takes(Duration::ZERO..SECOND / 2, || other.count_on_loop(1_000, BUSY));
            sleep(20 * TICK);
            assert!(hung.handle.status().counters.ticks >= ticks + 20);
            let later = hung.handle.propose("x");
            sleep(BUSY);
            hung.gate.open();
            assert!(hung.runs_on_loop(ticket));
            outcome(later).applied().unwrap();
        }
    });
}

#[test]
fn slow_queries_between_quick_commands_stay_off_the_loop() {
    simulate(|| {
        let alone = Alone::launch(&Nodes::new(1));
        alone.warm_up();
        let mut on_loop = 0;
        for _ in 0..500 {
            alone.count_on_loop(2, BUSY);
            on_loop += usize::from(alone.runs_on_loop(alone.handle.query(MILLISECOND)));
        }
        assert!((1..10).contains(&on_loop), "{on_loop} queries");
        // The backoff ends, and stays short once guessing has paid off.
        assert!(alone.count_on_loop(5_000, BUSY) > 256);
        assert!(alone.runs_on_loop(alone.handle.query(MILLISECOND)));
        assert!(alone.count_on_loop(10, BUSY) >= 7);
    });
}

#[test]
fn callback_that_waits_for_another_node_of_the_loop_is_rarely_delayed() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let [first, second] = [(); 2].map(|()| Alone::start(&host));
        first.warm_up();
        let (done, results) = unbounded();
        let mut delayed = 0;
        for _ in 0..500 {
            let begin = Instant::now();
            let second = second.handle.clone();
            let done = done.clone();
            first.handle.propose("x").on_done(move |_| done.send(outcome(second.propose("x"))).unwrap());
            results.recv().unwrap().applied().unwrap();
            assert!(begin.elapsed() < AWAY_MAX);
            delayed += usize::from(begin.elapsed() > MILLISECOND);
            sleep(BUSY);
        }
        assert!((1..10).contains(&delayed), "{delayed} commands");
    });
}

#[test]
fn panic_on_the_loops_thread_stops_only_its_node() {
    simulate_with_panics(|| {
        let host = Host::new(1).unwrap();
        let [failing, other] = [(); 2].map(|()| Alone::start(&host));
        failing.warm_up();
        assert_eq!(outcome(failing.handle.propose("panic")), Outcome::Unknown(UnknownReason::Stopped));
        assert!(matches!(failing.node.stop(), Err(StopReason::CommandPanicked { .. })));
        other.warm_up();
    });
}

#[test]
fn node_stops_while_its_loops_thread_hangs() {
    simulate(|| {
        let alone = Alone::launch(&Nodes::new(1));
        alone.warm_up();
        alone.gate.close();
        let ticket = alone.handle.propose("wait");
        alone.gate.wait_until_it_blocks();
        let error = alone.node.stop().unwrap_err();
        assert!(matches!(error, StopReason::Hung(quorate_node::Component::StateMachine)), "{error}");
        assert!(outcome(ticket).applied().is_none());
        alone.gate.open();
    });
}

#[test]
fn standalone_nodes_tick_together_in_groups() {
    simulate(|| {
        let start = |()| {
            sleep(TICK / 128);
            Alone::launch(&Nodes::new(1))
        };
        let nodes = [(); 128].map(start);
        let ticks = || nodes.iter().map(|alone| alone.handle.status().counters.ticks).sum::<u64>();
        let mut groups = Vec::new();
        for _ in 0..7 {
            let before = ticks();
            sleep(TICK / 7);
            groups.push(ticks() - before);
        }
        groups.retain(|size| *size > 0);
        assert_eq!(groups, [64, 64]);
    });
}
