//! Elections with a tiebreaker: a voter whose priority is lower than that of all others.

use harness::{Cluster, kind};
use quorate_consensus::{NodeId, RawNode, StateRole};

const ELECTION: u32 = 10;

/// Returns a cluster that n1 leads in term 1.
fn led_by_n1(nodes: u64, tiebreaker: u64) -> Cluster {
    let mut cluster = Cluster::with_config(nodes, |config| {
        config.election_priority = if config.id == NodeId(tiebreaker) { 0 } else { 10 };
    });
    cluster.elect(1);
    cluster.pass(1);
    cluster
}

fn report_n1(cluster: &mut Cluster, at: u64) {
    cluster.on(at, |raw| raw.report_down(NodeId(1)));
}

/// Lets n1 fail without a hint, so that the others have forgotten it but have not campaigned yet.
fn lose_n1(cluster: &mut Cluster) {
    cluster.crash(1);
    for id in cluster.ids().skip(1) {
        cluster.on(id, RawNode::forget_leader);
    }
}

fn campaign(cluster: &mut Cluster, id: u64) {
    cluster.on(id, RawNode::campaign).unwrap();
    cluster.settle();
}

#[test]
fn vetoed_tiebreaker_uses_no_turn() {
    for (nodes, tiebreaker, winner) in [(3, 3, 2), (3, 2, 3), (5, 5, 4), (5, 4, 5), (5, 2, 5)] {
        for is_reversed in [false, true] {
            let mut cluster = led_by_n1(nodes, tiebreaker);
            cluster.crash(1);
            let mut order = Vec::from_iter(2..=nodes);
            if is_reversed {
                order.reverse();
            }
            for id in order {
                report_n1(&mut cluster, id);
                cluster.settle();
            }
            assert_eq!((cluster.leader(), cluster.term(winner)), (Some(winner), 2), "{nodes}, {tiebreaker}");
        }
    }
}

#[test]
fn preferred_voter_of_three_does_not_wait_for_the_tiebreaker() {
    let mut cluster = led_by_n1(3, 3);
    cluster.crash(1);
    report_n1(&mut cluster, 2);
    assert_eq!(cluster.role(2), StateRole::PreCandidate);
}

#[test]
fn timeout_of_tiebreaker_elects_a_preferred_voter() {
    for nodes in [3, 5] {
        let mut cluster = led_by_n1(nodes, 2);
        lose_n1(&mut cluster);
        campaign(&mut cluster, 2);
        assert_eq!((cluster.leader(), cluster.term(nodes)), (Some(nodes), 2));
    }
}

#[test]
fn voter_that_asked_too_early_does_not_block_the_next_one() {
    let mut cluster = led_by_n1(5, 2);
    cluster.crash(1);
    cluster.crash(5);
    cluster.on(4, RawNode::forget_leader);
    campaign(&mut cluster, 2);
    cluster.tick(4, 2);
    cluster.settle();
    assert_eq!(cluster.role(4), StateRole::PreCandidate, "n3 still follows n1");
    campaign(&mut cluster, 3);
    assert_eq!(cluster.leader(), Some(4));
}

#[test]
fn late_hint_grants_the_best_of_the_rejected_candidates() {
    let mut cluster = Cluster::with_config(4, |config| config.election_priority = 10);
    cluster.elect(1);
    cluster.pass(1);
    cluster.crash(1);
    report_n1(&mut cluster, 3);
    report_n1(&mut cluster, 2);
    cluster.settle();
    report_n1(&mut cluster, 4);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn unfit_voter_is_still_preferred_to_one_with_a_full_disk() {
    let mut cluster = led_by_n1(3, 3);
    cluster.on(2, |raw| raw.set_unfit(true));
    cluster.on(3, |raw| raw.set_storage_full(true));
    lose_n1(&mut cluster);
    campaign(&mut cluster, 3);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn tiebreaker_vetoes_an_unfit_voter() {
    let mut cluster = led_by_n1(3, 2);
    cluster.on(3, |raw| raw.set_unfit(true));
    lose_n1(&mut cluster);
    campaign(&mut cluster, 3);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn unfit_voter_does_not_veto() {
    let mut cluster = led_by_n1(3, 3);
    cluster.on(2, |raw| raw.set_unfit(true));
    cluster.crash(1);
    report_n1(&mut cluster, 2);
    report_n1(&mut cluster, 3);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn veto_expires_if_the_voter_reaches_only_the_tiebreaker() {
    let mut cluster = led_by_n1(5, 5);
    lose_n1(&mut cluster);
    cluster.on(5, RawNode::campaign).unwrap();
    for _ in 0..=2 * ELECTION {
        while cluster.deliver(|message| message.from.0 == 5 || message.to.0 == 5) > 0 {}
        cluster.lose_in_flight();
        for id in 2..=5 {
            cluster.tick(id, 1);
        }
    }
    assert_eq!(cluster.leader(), Some(5));
}

/// Without pre-vote, n1 is always a candidate, but can never win.
#[test]
fn veto_of_a_candidate_expires() {
    for seed in 0..20 {
        let mut cluster = Cluster::with_config(5, |config| {
            let is_first = config.id == NodeId(1);
            (config.election_priority, config.pre_vote) = (is_first.into(), !is_first);
        })
        .with_seeds(|id| 8 * seed + id);
        for one in 1..=5 {
            for other in (one + 1..=5).filter(|other| ![(1, 2), (2, 3)].contains(&(one, *other))) {
                cluster.network.cut(NodeId(one), NodeId(other));
            }
        }
        let is_elected = |_| {
            cluster.pass(1);
            cluster.leads(2)
        };
        assert!((0..100 * ELECTION).any(is_elected), "seed {seed}");
    }
}

#[test]
fn repeated_requests_do_not_prolong_a_veto() {
    let mut cluster = led_by_n1(3, 3);
    lose_n1(&mut cluster);
    for _ in 0..=ELECTION {
        cluster.on(3, RawNode::campaign).unwrap();
        // The requests of n2 are lost, so it cannot win in place of n3.
        while cluster.deliver(|message| message.from.0 == 3 || kind(message).ends_with("response")) > 0 {}
        cluster.lose_in_flight();
        cluster.tick(2, 1);
    }
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn veto_is_renewed_by_each_leader() {
    let mut cluster = led_by_n1(5, 5);
    lose_n1(&mut cluster);
    campaign(&mut cluster, 5);
    cluster.pass(2 * ELECTION);
    cluster.crash(4);
    for id in [2, 3, 5] {
        cluster.on(id, |raw| raw.report_down(NodeId(4)));
    }
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn status_of_a_leader_names_the_replaced_leader() {
    let mut cluster = led_by_n1(3, 3);
    lose_n1(&mut cluster);
    campaign(&mut cluster, 2);
    assert_eq!(cluster.status(2).replaced_leader, Some(NodeId(1)));
    cluster.on(2, |raw| raw.transfer_leader(NodeId(3))).unwrap();
    cluster.settle();
    assert_eq!(cluster.status(2).replaced_leader, None);
    assert_eq!(cluster.status(3).replaced_leader, Some(NodeId(2)));
}
