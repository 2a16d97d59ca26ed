//! Fast failover after a leader is reported down, including false reports.

use harness::Cluster;
use quorate_consensus::{Config, ForwardOutcome, NodeId, RawNode, ReadOutcome, StateRole};

const ELECTION: u32 = 10;

/// Returns a cluster that n1 leads in term 1.
fn led_by_n1(nodes: u64, change: impl FnMut(&mut Config)) -> Cluster {
    let mut cluster = Cluster::with_config(nodes, change);
    if cluster.on(1, RawNode::campaign).is_err() {
        // With leases, a node does not vote during the first election timeout after its start.
        cluster.expire_leader_timeout(&Vec::from_iter(cluster.ids()));
        cluster.elect(1);
    }
    cluster.settle();
    cluster.pass(1);
    cluster
}

fn report_n1(cluster: &mut Cluster, at: u64) {
    cluster.on(at, |raw| raw.report_down(NodeId(1)));
}

/// Returns all permutations of `nodes`.
fn orders(nodes: &[u64]) -> Vec<Vec<u64>> {
    let beginning_with = |first: &u64| {
        let rest: Vec<_> = nodes.iter().copied().filter(|node| node != first).collect();
        orders(&rest).into_iter().map(|order| [vec![*first], order].concat()).collect::<Vec<_>>()
    };
    if nodes.is_empty() { vec![Vec::new()] } else { nodes.iter().flat_map(beginning_with).collect() }
}

/// Lets n1 crash when only the nodes `ahead` have its last entry. Then reports this in `order`.
fn fail_over(order: &[u64], ahead: &[u64], delivers_between: bool) -> Cluster {
    let mut cluster = led_by_n1(order.len() as u64 + 1, |_| {});
    cluster.propose(1, "last");
    cluster.deliver(|message| ahead.contains(&message.to.0));
    cluster.lose_in_flight();
    cluster.crash(1);
    for node in order {
        report_n1(&mut cluster, *node);
        if delivers_between {
            cluster.settle();
        }
    }
    cluster.settle();
    cluster
}

/// When the leader's process exits, its followers need not wait for an election timeout. They all react at the same
/// moment, and must not split their votes.
#[test]
fn three_nodes_fail_over_without_a_tick_in_any_order() {
    for order in orders(&[2, 3]) {
        for (ahead, leader) in [(&[][..], 3), (&[2], 2), (&[3], 3), (&[2, 3], 3)] {
            for delivers_between in [false, true] {
                let cluster = fail_over(&order, ahead, delivers_between);
                let found = (cluster.leader(), cluster.term(leader));
                assert_eq!(found, (Some(leader), 2), "{order:?}, {ahead:?}, {delivers_between}");
            }
        }
    }
}

#[test]
fn five_nodes_fail_over_with_one_election() {
    // n5 asks first, and needs two of the others. If it is behind them, n4 has the next turn, and then n3.
    let cases = [(&[][..], 5, 0), (&[2], 5, 0), (&[2, 3, 4], 4, 2), (&[2, 3], 3, 4)];
    for order in orders(&[2, 3, 4, 5]) {
        for (ahead, leader, ticks) in cases {
            let mut cluster = fail_over(&order, ahead, true);
            cluster.pass(ticks);
            let started: u64 = (2..=5).map(|id| cluster.status(id).elections.started).sum();
            assert_eq!((cluster.leader(), started), (Some(leader), 1), "{order:?}, {ahead:?}");
        }
    }
}

#[test]
fn overlapping_campaigns_do_not_split_the_vote() {
    let mut cluster = led_by_n1(3, |_| {});
    cluster.crash(1);
    for id in [2, 3] {
        report_n1(&mut cluster, id);
        cluster.tick(id, 3);
        assert_eq!(cluster.role(id), StateRole::PreCandidate);
    }
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.term(3)), (Some(3), 2));
}

/// A broken connection can look like a leader crash. Such a report on a minority of the followers must not depose a
/// healthy leader.
#[test]
fn false_down_hint_at_minority_does_not_depose_leader() {
    for (pre_vote, check_quorum) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster =
            led_by_n1(5, |config| (config.pre_vote, config.check_quorum) = (pre_vote, check_quorum));
        [4, 5].into_iter().for_each(|id| report_n1(&mut cluster, id));
        cluster.settle();
        cluster.pass(3 * ELECTION);
        for id in cluster.ids() {
            assert_eq!((cluster.term(id), cluster.status(id).leader), (1, Some(NodeId(1))));
        }
    }
}

#[test]
fn down_hint_about_non_leader_is_ignored() {
    let mut cluster = led_by_n1(3, |_| {});
    for (at, down) in [(1, 1), (1, 2), (3, 2), (3, 3), (3, 9)] {
        cluster.on(at, |raw| raw.report_down(NodeId(down)));
        assert_eq!(cluster.status(at).leader, Some(NodeId(1)));
    }
}

#[test]
fn followers_respect_a_lease_despite_a_false_hint() {
    let mut cluster = led_by_n1(3, |config| config.lease_reads = true);
    cluster.isolate(1);
    [2, 3].into_iter().for_each(|id| report_n1(&mut cluster, id));
    cluster.pass(4);
    cluster.on(1, RawNode::read_lease).unwrap();
    assert!(matches!(cluster.node(1).reads.pop().unwrap().outcome, ReadOutcome::At(_)));
    for id in [2, 3] {
        assert_eq!((cluster.term(id), cluster.status(id).leader), (1, Some(NodeId(1))));
    }
}

#[test]
fn forwards_to_dead_leader_fail_without_a_tick() {
    let mut cluster = led_by_n1(3, |_| {});
    cluster.crash(1);
    cluster.propose(2, "lost");
    report_n1(&mut cluster, 2);
    report_n1(&mut cluster, 3);
    cluster.settle();
    assert_eq!(cluster.node(2).forwards.pop().map(|forward| forward.outcome), Some(ForwardOutcome::Rejected));
}
