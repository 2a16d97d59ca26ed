//! Leadership transfers between Quorate and raft-rs nodes, in both directions.

use interop::Cluster;

use super::each_leader;

/// The leader begins the transfer. It tells the other node to campaign, which is elected although there is a leader.
#[test]
fn transfer_by_the_leader() {
    for (mixture, leader) in each_leader(3).chain(each_leader(5)) {
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        for to in cluster.ids().rev() {
            let from = cluster.leader().unwrap();
            cluster.on(from, |node| node.transfer(to));
            cluster.pass(2);
            assert_eq!(cluster.leader(), Some(to), "{mixture}: n{from} hands over to n{to}");
            cluster.propose(to, "a");
        }
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}

/// The future leader asks for the transfer.
#[test]
fn transfer_requested_by_target() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        for to in cluster.ids().rev() {
            cluster.on(to, |node| node.transfer(to));
            cluster.pass(2);
            assert_eq!(cluster.leader(), Some(to), "{mixture}: n{to} asks for leadership");
        }
    }
}

/// If the target lacks entries, it gets them first.
#[test]
fn transfer_to_a_node_that_is_behind() {
    for mixture in ["oto", "tot"] {
        let mut cluster = Cluster::of(mixture);
        cluster.elect(1);
        cluster.isolate(2);
        for text in ["a", "b", "c"] {
            cluster.propose(1, text);
        }
        cluster.network.heal();
        cluster.on(1, |node| node.transfer(2));
        cluster.pass(5);
        assert_eq!(cluster.leader(), Some(2), "{mixture}");
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}

/// If the target is down, the leader accepts proposals again after an election timeout.
#[test]
fn transfer_to_dead_node_times_out() {
    for mixture in ["oto", "tot"] {
        let mut cluster = Cluster::of(mixture);
        cluster.elect(1);
        cluster.crash(2);
        cluster.on(1, |node| node.transfer(2));
        cluster.pass(25);
        assert_eq!(cluster.leader(), Some(1));
        cluster.propose(1, "a");
        cluster.restart(2);
        cluster.pass(5);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A follower of raft-rs can ask in the name of another node. A leader of ours treats this as the request of that node.
#[test]
fn transfer_requested_by_third_node() {
    for to in [2, 4] {
        let mut cluster = Cluster::of("ottot");
        cluster.elect(1);
        cluster.on(3, |node| node.transfer(to));
        cluster.pass(2);
        assert_eq!(cluster.leader(), Some(to));
    }
}

/// If a follower of raft-rs asks a leader of ours to transfer leadership to itself, it stays the leader.
#[test]
fn transfer_to_the_leader_itself() {
    let mut cluster = Cluster::of("ott");
    cluster.elect(1);
    cluster.on(2, |node| node.transfer(1));
    cluster.settle();
    cluster.propose(1, "a");
    cluster.pass(15);
    assert_eq!(cluster.leader(), Some(1));
    cluster.assert_agreement(cluster.ids());
}
