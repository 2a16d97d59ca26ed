//! Nodes quiesce while something happens for which they must be awake.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use loom::thread;

use crate::{
    env::sync::{AtomicUsize, Mutex, Ordering},
    explore,
    group::GroupId,
    runtime::{
        clock::SystemClock,
        quiesce::registry::{Registration, Registry, SignalSink},
        scheduler::{
            Runnable, run_queue,
            ticker::{TickScheduler, Ticks},
        },
    },
};

/// The failure detector of a server with one follower, whose leader is on another server. Its rules are those of the
/// library's failure detector, as far as they concern this follower.
#[derive(Default)]
pub(crate) struct FailureDetector {
    /// Whether the latest news from the other server is that the leader is quiesced.
    has_notice: bool,
    has_sleeper: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuiesceSignal {
    WakeUp,
    MayQuiesce,
}

pub(crate) type QuiesceSignals = Vec<(GroupId, QuiesceSignal)>;

impl FailureDetector {
    fn on_notice(&mut self, calls: &mut QuiesceSignals) {
        self.has_notice = true;
        calls.push((GroupId, QuiesceSignal::MayQuiesce));
    }

    fn may_follower_quiesce(&mut self) -> bool {
        self.has_sleeper |= self.has_notice;
        self.has_notice
    }

    fn on_death_of_leader(&mut self, calls: &mut QuiesceSignals) {
        self.has_notice = false;
        if self.has_sleeper {
            calls.push((GroupId, QuiesceSignal::WakeUp));
        }
    }

    fn wake_up(&mut self) {
        self.has_sleeper = false;
    }

    pub(crate) fn leave(&mut self, _group: GroupId) {
        *self = Self::default();
    }
}

/// The loop of the follower.
#[derive(Clone, Default)]
struct Follower(Arc<Mutex<Vec<QuiesceSignal>>>);

impl SignalSink for Follower {
    fn call(&self, call: QuiesceSignal) {
        self.0.lock().push(call);
    }
}

impl Follower {
    /// Handles all calls, in the order in which they arrived. Returns whether the node is quiesced then.
    fn run(&self, registration: &Registration<Self>, mut is_quiesced: bool) -> bool {
        let calls = std::mem::take(&mut *self.0.lock());
        for call in calls {
            if is_quiesced {
                registration.ask(|_, detector| detector.wake_up());
            }
            is_quiesced = call == QuiesceSignal::MayQuiesce
                && registration.ask(|_, detector| detector.may_follower_quiesce());
        }
        is_quiesced
    }
}

#[test]
fn a_follower_wakes_up_if_the_server_of_its_leader_dies_while_it_falls_asleep() {
    explore(3, || {
        let (registry, follower) = (Registry::new(FailureDetector::default()), Follower::default());
        let registration = Registration::take(&registry, GroupId, follower.clone());
        let receiver = Arc::clone(&registry);
        let receiver = thread::spawn(move || receiver.change(FailureDetector::on_notice));
        let clock = thread::spawn(move || registry.change(FailureDetector::on_death_of_leader));
        let is_quiesced = follower.run(&registration, false);
        let is_quiesced = follower.run(&registration, is_quiesced);
        receiver.join().unwrap();
        clock.join().unwrap();
        let is_quiesced = follower.run(&registration, is_quiesced);
        // If the death was noticed before the quiesce notice arrived, the next turn of the failure detector would
        // notice it again.
        assert_eq!(is_quiesced, registration.ask(|_, detector| detector.has_notice));
    });
}

/// For example, a group was removed from this server, and has a new replica there.
#[test]
fn a_node_is_woken_although_an_earlier_node_of_its_group_stopped_while_it_fell_asleep() {
    explore(3, || {
        let registry = Registry::new(FailureDetector::default());
        let earlier = Registration::take(&registry, GroupId, Follower::default());
        let stop = thread::spawn(move || drop(earlier));
        let follower = Follower::default();
        let registration = Registration::take(&registry, GroupId, follower.clone());
        registry.change(FailureDetector::on_notice);
        let is_quiesced = follower.run(&registration, false);
        stop.join().unwrap();
        registry.change(FailureDetector::on_death_of_leader);
        assert!(!follower.run(&registration, is_quiesced));
    });
}

const TICK: Duration = Duration::from_millis(50);

/// A node that needs a tick to finish a command, and quiesces in the next one.
struct Node {
    own: Weak<Self>,
    ticker: TickScheduler,
    calls: run_queue::RunState,
    ticks: Ticks,
    mailbox: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The commands that the node has received, and not finished.
    open: usize,
    finished: usize,
    is_quiesced: bool,
}

impl Node {
    fn start() -> Arc<Self> {
        let node = Arc::new_cyclic(|own| Self {
            own: Weak::clone(own),
            ticker: TickScheduler::default(),
            calls: run_queue::RunState::default(),
            ticks: Ticks::default(),
            mailbox: AtomicUsize::new(0),
            state: Mutex::default(),
        });
        node.ticker.add(TICK, &node.runnable(), Duration::ZERO);
        node
    }

    fn runnable(&self) -> Arc<dyn Runnable> {
        self.own.upgrade().unwrap()
    }

    fn propose(&self) {
        self.mailbox.fetch_add(1, Ordering::Relaxed);
        self.call();
    }

    /// Runs the loop until it is not called any more, unless another thread does.
    fn call(&self) {
        let mut is_wanted = self.calls.call();
        while is_wanted && self.calls.begin() {
            self.turn();
            is_wanted = self.calls.end();
        }
    }

    /// Does the same as `RunningNode::run`.
    fn turn(&self) {
        let mut state = self.state.lock();
        let arrived = self.mailbox.swap(0, Ordering::Relaxed);
        if arrived > 0 {
            state.open += arrived;
            state.is_quiesced = false;
        } else if state.open > 0 {
            state.finished += state.open;
            state.open = 0;
        } else {
            state.is_quiesced = true;
        }
        if self.ticks.want(!state.is_quiesced) {
            self.ticker.resume(TICK, &self.runnable(), Duration::ZERO);
        }
    }

    /// Lets a tick pass. Returns the number of nodes that get it.
    fn tick(&self) -> usize {
        let due = self.ticker.wait(&SystemClock::new()).unwrap();
        due.iter().for_each(|node| node.run());
        due.len()
    }
}

impl Runnable for Node {
    fn ticks(&self) -> &Ticks {
        &self.ticks
    }

    fn run(&self) {
        self.call();
    }
}

#[test]
fn a_command_that_arrives_while_its_node_falls_asleep_is_finished() {
    explore(3, || {
        let node = Node::start();
        let own = Arc::clone(&node);
        let clock = thread::spawn(move || (0..3).map(|_| own.tick()).sum::<usize>());
        node.propose();
        clock.join().unwrap();
        while node.state.lock().finished == 0 {
            assert_eq!(node.tick(), 1, "the node is awake and gets no ticks");
        }
    });
}
