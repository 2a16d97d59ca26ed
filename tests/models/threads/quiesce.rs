//! Races between a node quiescing and an event that must wake it.

use std::sync::Arc;

use loom::thread;

use crate::{
    env::sync::Mutex,
    explore,
    group::GroupId,
    runtime::host::quiesce::registry::{Registration, Registry},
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
#[derive(Default)]
struct Follower(Arc<Mutex<Vec<QuiesceSignal>>>);

impl Follower {
    fn register(&self, registry: &Arc<Registry>) -> Registration {
        let calls = Arc::clone(&self.0);
        Registration::take(registry, GroupId, move |call| calls.lock().push(call))
    }

    /// Handles all calls, in the order in which they arrived. Returns whether the node is quiesced then.
    fn run(&self, registration: &Registration, mut is_quiesced: bool) -> bool {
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
fn follower_wakes_if_the_leaders_server_dies_while_it_quiesces() {
    explore(3, || {
        let (registry, follower) = (Registry::new(FailureDetector::default()), Follower::default());
        let registration = follower.register(&registry);
        let receiver = Arc::clone(&registry);
        let receiver = thread::spawn(move || receiver.change(FailureDetector::on_notice));
        let clock = thread::spawn(move || registry.change(FailureDetector::on_death_of_leader));
        let is_quiesced = follower.run(&registration, false);
        let is_quiesced = follower.run(&registration, is_quiesced);
        receiver.join().unwrap();
        clock.join().unwrap();
        let is_quiesced = follower.run(&registration, is_quiesced);
        // If the death was noticed before the quiesce notice arrived, the next tick of the failure detector would
        // notice it again.
        assert_eq!(is_quiesced, registration.ask(|_, detector| detector.has_notice));
    });
}

/// For example, a group was removed from this server, and has a new replica there.
#[test]
fn new_replica_is_woken_although_its_predecessor_stops_concurrently() {
    explore(3, || {
        let registry = Registry::new(FailureDetector::default());
        let earlier = Follower::default().register(&registry);
        let stop = thread::spawn(move || drop(earlier));
        let follower = Follower::default();
        let registration = follower.register(&registry);
        registry.change(FailureDetector::on_notice);
        let is_quiesced = follower.run(&registration, false);
        stop.join().unwrap();
        registry.change(FailureDetector::on_death_of_leader);
        assert!(!follower.run(&registration, is_quiesced));
    });
}
