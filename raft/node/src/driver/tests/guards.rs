//! Leadership guards: no two nodes hold one at the same time, and later guards have greater tokens.

use std::time::Duration;

use super::*;
use crate::leadership::{FencingToken, guard::SharedGuard};

/// An election timeout in ticks, as configured by default.
const ELECTION: u32 = 10;

/// A cluster whose nodes all have the same, correct clock.
struct Timed {
    cluster: Cluster,
    now: Duration,
}

impl Timed {
    fn new() -> Self {
        Self { cluster: Cluster::new(3, &options()), now: Duration::ZERO }
    }

    fn tick(&mut self) {
        self.now += options().tick;
        for Member { driver, .. } in &mut self.cluster.nodes {
            driver.guards.renew(&mut driver.raw, driver.context.now(), self.now);
            driver.tick();
        }
        self.cluster.settle();
    }

    /// Creates a cluster in which node 1 is the leader and holds a guard.
    fn with_guard() -> Self {
        let mut timed = Self::new();
        (0..2 * ELECTION).for_each(|_| timed.tick());
        assert_eq!(timed.holder(), Some((NodeId(1), token(1))));
        timed
    }

    /// Returns the node that holds a guard at the moment. There is at most one.
    fn holder(&self) -> Option<(NodeId, FencingToken)> {
        let is_held = |guard: &&Arc<SharedGuard>| guard.is_held_at(self.now);
        let guard = |node: &Member| {
            node.driver.guards.guard().filter(is_held).map(|guard| (node.driver.raw.id(), guard.token()))
        };
        let holders: Vec<_> = self.cluster.nodes.iter().filter_map(guard).collect();
        assert!(holders.len() <= 1, "{holders:?} at {:?}", self.now);
        holders.first().copied()
    }

    /// Lets time pass until another node than node 1 holds a guard.
    fn succeed(&mut self) -> (NodeId, FencingToken) {
        for _ in 0..20 * ELECTION {
            self.tick();
            if let Some(successor) = self.holder().filter(|(node, _)| *node != NodeId(1)) {
                return successor;
            }
        }
        panic!("nobody holds a guard");
    }
}

fn token(term: u64) -> FencingToken {
    FencingToken { epoch: 0, term: Term(term) }
}

#[test]
fn a_new_leader_waits_until_no_earlier_one_can_hold_a_guard() {
    let mut timed = Timed::new();
    let mut ticks = 0;
    while timed.holder().is_none() {
        timed.tick();
        ticks += 1;
    }
    // The leader was elected before the first tick.
    assert!(ticks > ELECTION, "after {ticks} ticks");
    assert!(ticks <= ELECTION + 2, "after {ticks} ticks");
}

#[test]
fn a_leader_that_is_cut_off_loses_its_guard_before_another_has_one() {
    let mut timed = Timed::with_guard();
    timed.cluster.cut_off.insert(1);
    let (_, next) = timed.succeed();
    assert!(next > token(1));
}

/// No node waits for an election timeout here, because the leader itself tells its successor to start an
/// election.
#[test]
fn a_leader_that_never_hears_of_its_successor_loses_its_guard_in_time() {
    let mut timed = Timed::with_guard();
    timed.cluster.is_lost = |envelope| envelope.to == NodeId(1);
    timed.cluster.node(1).transfer_leader(2).on_done(drop);
    timed.cluster.settle();
    assert_eq!(timed.cluster.node(2).raw.role(), StateRole::Leader);
    assert_eq!(timed.holder(), Some((NodeId(1), token(1))), "it cannot know yet");
    assert_eq!(timed.succeed(), (NodeId(2), token(2)));
}

#[test]
fn a_leader_that_steps_down_gives_its_guard_up_at_once() {
    let mut timed = Timed::with_guard();
    let guard = Arc::clone(timed.cluster.node(1).guards.guard().unwrap());
    timed.cluster.node(1).raw.step_down();
    timed.cluster.settle();
    assert!(!guard.is_held_at(timed.now));
}

#[test]
fn a_leader_that_is_confirmed_again_in_its_term_gets_another_guard() {
    let mut timed = Timed::with_guard();
    let before = Arc::clone(timed.cluster.node(1).guards.guard().unwrap());
    // No other leader was elected meanwhile, and this leader has not noticed that it could reach nobody.
    timed.now += options().tick * ELECTION;
    assert!(!before.is_held_at(timed.now));
    timed.tick();
    assert_eq!(timed.holder(), Some((NodeId(1), token(1))));
    assert!(!before.is_held_at(timed.now), "a guard that has ended never becomes valid again");
}

#[test]
fn a_new_epoch_replaces_the_guard_by_one_with_a_greater_token() {
    let mut timed = Timed::with_guard();
    let before = Arc::clone(timed.cluster.node(1).guards.guard().unwrap());
    let _ticket = timed.cluster.propose(3, "epoch 5");
    (0..2).for_each(|_| timed.tick());
    assert_eq!(timed.holder(), Some((NodeId(1), FencingToken { epoch: 5, term: Term(1) })));
    assert!(!before.is_held_at(timed.now));
}

/// Otherwise, its first token could be smaller than the last token of the previous leader.
#[test]
fn a_leader_has_no_guard_before_its_state_machine_knows_the_epoch() {
    let mut timed = Timed::with_guard();
    timed.cluster.stalled.insert(2);
    let _ticket = timed.cluster.propose(1, "epoch 5");
    timed.tick();
    timed.cluster.node(1).transfer_leader(2).on_done(drop);
    (0..5 * ELECTION).for_each(|_| timed.tick());
    assert_eq!(timed.cluster.node(2).raw.role(), StateRole::Leader);
    assert_eq!(timed.holder(), None);
    timed.cluster.stalled.clear();
    assert_eq!(timed.succeed(), (NodeId(2), FencingToken { epoch: 5, term: Term(2) }));
}

#[test]
fn tokens_grow_when_the_whole_cluster_is_restarted() {
    let mut timed = Timed::with_guard();
    let _ticket = timed.cluster.propose(1, "epoch 5");
    (0..2).for_each(|_| timed.tick());
    let (_, before) = timed.holder().unwrap();
    let ids = (1..=3).map(NodeId);
    timed.cluster.nodes =
        ids.zip(&timed.cluster.storages).map(|(id, storage)| node(id, storage, &options())).collect();
    for _ in 0..20 * ELECTION {
        timed.tick();
        if let Some((_, token)) = timed.holder() {
            assert!(token > before && token.epoch == 5, "{token} follows {before}");
            return;
        }
    }
    panic!("nobody holds a guard");
}

/// The terms of a cluster that is set up from a backup begin at 1 again. Then the operator must give it a
/// greater epoch.
#[test]
fn the_epoch_of_the_options_counts_if_the_state_machine_has_none() {
    let mut timed =
        Timed { cluster: Cluster::new(1, &Options { epoch: 7, ..options() }), now: Duration::ZERO };
    (0..2 * ELECTION).for_each(|_| timed.tick());
    assert_eq!(timed.holder(), Some((NodeId(1), FencingToken { epoch: 7, term: Term(1) })));
}

/// A guard needs only the answers of the followers. A program that has overloaded its leader must not lose
/// it.
#[test]
fn a_leader_keeps_its_guard_while_its_state_machine_is_far_behind() {
    let mut timed = Timed::new();
    for ((node, storage), id) in timed.cluster.nodes.iter_mut().zip(&timed.cluster.storages).zip(1..) {
        let config = Config { max_applying_bytes: 1, ..Config::new(NodeId(id), id) };
        *node = Member::new(config, storage, &options());
    }
    timed.cluster.settle();
    timed.cluster.node(1).raw.campaign().unwrap();
    timed.cluster.settle();
    (0..2 * ELECTION).for_each(|_| timed.tick());
    assert_eq!(timed.holder(), Some((NodeId(1), token(2))));
    timed.cluster.stalled.insert(1);
    for tick in 0..ELECTION {
        timed.cluster.propose(1, "a").on_done(drop);
        timed.tick();
        assert_eq!(timed.cluster.node(1).raw.role(), StateRole::Leader);
        assert_eq!(timed.holder(), Some((NodeId(1), token(2))), "after {tick} ticks");
    }
}
