//! Proposal forwarding between Quorate and raft-rs nodes.

use interop::{Cluster, Kind, Program};

use super::{each_leader, one_of};

/// A proposal at any node is applied on all nodes, once.
#[test]
fn proposal_on_any_node_is_applied_once() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::with_program(&mixture, Program::ANY_CONTEXT);
        cluster.elect(leader);
        for id in cluster.ids() {
            cluster.propose(id, &format!("from n{id}"));
        }
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
        let machine = cluster.machine(leader);
        let mut commands = machine.commands();
        commands.sort_unstable();
        assert_eq!(commands, ["from n1", "from n2", "from n3"], "{mixture} under n{leader}");
    }
}

/// A follower of ours recognizes its own proposal in the log of a leader of raft-rs.
#[test]
fn forward_is_recognized_in_raft_rs_log() {
    let mut cluster = Cluster::with_program("oto", Program::ANY_CONTEXT);
    cluster.elect(2);
    cluster.on(1, |node| ["a", "b", ""].iter().for_each(|text| assert!(node.propose(text))));
    cluster.settle();
    assert_eq!(cluster.node(1).known_forwards(), 3);
    cluster.pass(2);
    cluster.assert_agreement(cluster.ids());
}

/// If the network duplicates a proposal, a leader of ours appends it once. A leader of raft-rs ignores the id.
#[test]
fn duplicate_forward_is_deduplicated_by_quorate_leader() {
    for (mixture, times) in [("oot", 1), ("too", 2)] {
        let mut cluster = Cluster::with_program(mixture, Program::ANY_CONTEXT);
        cluster.elect(1);
        cluster.on(2, |node| node.propose("a"));
        let packet = cluster.network.in_flight.front().cloned().unwrap();
        cluster.deliver(&packet);
        cluster.settle();
        assert_eq!(cluster.machine(1).commands().len(), times);
        assert_eq!(cluster.node(2).known_forwards(), 1);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A leader of raft-rs would append a retransmission again, so only a leader of ours gets one.
#[test]
fn lost_forward_is_retransmitted_only_to_quorate_leader() {
    for (mixture, times) in [("oot", 1), ("too", 0)] {
        let mut cluster = Cluster::with_program(mixture, Program::ANY_CONTEXT);
        cluster.elect(1);
        cluster.pass(2);
        cluster.on(2, |node| node.propose("a"));
        cluster.network.in_flight.clear();
        cluster.pass(30);
        assert_eq!(cluster.machine(1).commands().len(), times, "{mixture}");
    }
}

/// If a forwarded proposal arrives after its leader was replaced, nodes of either kind drop it.
#[test]
fn late_forward_is_dropped() {
    for mixture in ["oto", "tot", "oot", "tto"] {
        let mut cluster = Cluster::with_program(mixture, Program::ANY_CONTEXT);
        cluster.elect(1);
        let proposer = one_of(&cluster, Kind::Ours);
        let first = if proposer == 1 { 2 } else { 1 };
        cluster.on(first, |node| node.campaign());
        cluster.on(1, |node| node.transfer(first));
        cluster.pass(20);
        let old = cluster.leader().unwrap();
        if old == proposer {
            continue;
        }
        cluster.on(proposer, |node| node.propose("late"));
        let packet = cluster.network.in_flight.pop_back().unwrap();
        let next = 6 - old - proposer;
        cluster.on(old, |node| node.transfer(next));
        cluster.pass(3);
        assert_eq!(cluster.leader(), Some(next));
        cluster.deliver(&packet);
        cluster.settle();
        assert!(cluster.machine(next).commands().is_empty());
    }
}
