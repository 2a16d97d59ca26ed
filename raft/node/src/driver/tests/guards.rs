//! Leadership guards: no two nodes hold one at the same time, and later guards have greater tokens.

use std::time::Duration;

use super::*;
use crate::leadership::{FencingToken, guard::SharedGuard};

/// The default election timeout, in ticks.
const ELECTION: u32 = 10;

/// A cluster whose nodes share one accurate clock.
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

    /// Ticks until a node other than node 1 holds a guard.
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
fn new_leader_waits_for_earlier_guards_to_expire() {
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
fn isolated_leader_loses_guard_before_successor_gets_one() {
    let mut timed = Timed::with_guard();
    timed.cluster.cut_off.insert(1);
    let (_, next) = timed.succeed();
    assert!(next > token(1));
}

/// No node waits for an election timeout here, because the leader itself tells its successor to start an
/// election.
#[test]
fn guard_expires_when_leader_is_unaware_of_successor() {
    let mut timed = Timed::with_guard();
    timed.cluster.is_lost = |envelope| envelope.to == NodeId(1);
    timed.cluster.node(1).transfer_leader(2).on_done(drop);
    timed.cluster.settle();
    assert_eq!(timed.cluster.node(2).raw.role(), StateRole::Leader);
    assert_eq!(timed.holder(), Some((NodeId(1), token(1))), "n1 does not know it was replaced");
    assert_eq!(timed.succeed(), (NodeId(2), token(2)));
}

#[test]
fn guard_is_revoked_on_step_down() {
    let mut timed = Timed::with_guard();
    let guard = Arc::clone(timed.cluster.node(1).guards.guard().unwrap());
    timed.cluster.node(1).raw.step_down();
    timed.cluster.settle();
    assert!(!guard.is_held_at(timed.now));
}

#[test]
fn reconfirmed_leader_gets_new_guard() {
    let mut timed = Timed::with_guard();
    let before = Arc::clone(timed.cluster.node(1).guards.guard().unwrap());
    // No other leader is elected in the meantime, and this leader does not notice that it was isolated.
    timed.now += options().tick * ELECTION;
    assert!(!before.is_held_at(timed.now));
    timed.tick();
    assert_eq!(timed.holder(), Some((NodeId(1), token(1))));
    assert!(!before.is_held_at(timed.now), "an expired guard never becomes valid again");
}

#[test]
fn new_epoch_issues_guard_with_higher_token() {
    let mut timed = Timed::with_guard();
    let before = Arc::clone(timed.cluster.node(1).guards.guard().unwrap());
    let _ticket = timed.cluster.propose(3, "epoch 5");
    (0..2).for_each(|_| timed.tick());
    assert_eq!(timed.holder(), Some((NodeId(1), FencingToken { epoch: 5, term: Term(1) })));
    assert!(!before.is_held_at(timed.now));
}

/// Without the epoch, a new leader's first token could be lower than the previous leader's last token.
#[test]
fn guard_waits_until_epoch_is_applied() {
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

/// Terms restart at 1 in a cluster restored from a backup, so the operator must configure a higher epoch.
#[test]
fn token_epoch_defaults_to_options_epoch() {
    let mut timed =
        Timed { cluster: Cluster::new(1, &Options { epoch: 7, ..options() }), now: Duration::ZERO };
    (0..2 * ELECTION).for_each(|_| timed.tick());
    assert_eq!(timed.holder(), Some((NodeId(1), FencingToken { epoch: 7, term: Term(1) })));
}

/// A guard depends only on the followers' responses. An application that overloads its leader must not lose
/// the guard.
#[test]
fn guard_survives_state_machine_lag() {
    let mut timed = Timed::new();
    for ((node, storage), id) in timed.cluster.nodes.iter_mut().zip(&timed.cluster.storages).zip(1..) {
        let config = Config { max_applying_bytes: 1, ..Config::new(NodeId(id)) };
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
