//! Linearizable reads with either library as the leader. The harness checks that no read index is stale.

use interop::Cluster;

use super::{each_leader, each_pair};

/// A read at any node sees everything that was applied before it began.
#[test]
fn read_on_any_node_is_linearizable() {
    for (mixture, leader) in each_leader(3).chain(each_leader(5)) {
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        for id in cluster.ids() {
            cluster.propose(leader, "a");
            let ticket = cluster.read(id);
            cluster.settle();
            let expected = (ticket, cluster.applied().index());
            assert_eq!(cluster.answered.last(), Some(&expected), "{mixture}: n{id} under n{leader}");
        }
    }
}

/// Concurrent reads of several nodes share heartbeats, and each gets its own answer.
#[test]
fn concurrent_reads_on_all_nodes_complete() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        cluster.propose(leader, "a");
        let readers = [1, 2, 3].repeat(4);
        let tickets: Vec<_> = readers.into_iter().map(|id| cluster.read(id)).collect();
        cluster.settle();
        let mut answered: Vec<_> = cluster.answered.iter().map(|(ticket, _)| *ticket).collect();
        answered.sort_unstable();
        assert_eq!(answered, tickets);
    }
}

/// A leader that was replaced and does not know it answers no reads, neither its own nor those of others.
#[test]
fn read_on_deposed_leader_is_not_served() {
    for (mut cluster, leader, other) in each_pair() {
        cluster.elect(leader);
        cluster.isolate(leader);
        // The others receive nothing from it and elect a new leader, while its own clock does not advance.
        for _ in 0..60 {
            for id in cluster.ids().filter(|id| *id != leader) {
                cluster.tick(id);
            }
            cluster.settle();
        }
        let next = cluster.leader().unwrap();
        assert_ne!(next, leader);
        cluster.propose(next, "unseen");
        assert!(cluster.view(leader).leads, "it still thinks so");
        cluster.read(leader);
        cluster.network.heal();
        cluster.read(leader);
        cluster.settle();
        cluster.pass(3);
        assert!(cluster.answered.is_empty(), "{:?}", cluster.answered);
        cluster.read(other);
        cluster.settle();
        assert_eq!(cluster.answered.len(), 1);
    }
}

/// Duplicate requests and answers do no harm.
#[test]
fn duplicate_read_completes_once() {
    for (mut cluster, leader, other) in each_pair() {
        cluster.elect(leader);
        cluster.propose(leader, "a");
        cluster.read(other);
        for _ in 0..100 {
            let Some(packet) = cluster.network.in_flight.pop_front() else { break };
            cluster.deliver(&packet);
            cluster.deliver(&packet);
        }
        cluster.settle();
        assert_eq!(cluster.answered.len(), 1);
    }
}

/// If a read begins before the leader has committed an entry of its term, it may be answered late, or be lost, but it
/// is not answered wrongly.
#[test]
fn read_before_first_commit_is_not_stale() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::of(&mixture);
        cluster.on(leader, |node| node.campaign());
        while !cluster.view(leader).leads {
            let packet = cluster.network.in_flight.pop_front().unwrap();
            cluster.deliver(&packet);
        }
        cluster.read(leader);
        cluster.settle();
        cluster.pass(12);
        cluster.read(leader);
        cluster.settle();
        assert!(!cluster.answered.is_empty());
    }
}
