//! Nodes that join a cluster without knowing its initial members, as they do in programs that use raft-rs.

use harness::{Cluster, IoMode, Node, add_learner, add_voter, remove};
use quorate_consensus::{Config, MemStorage, NodeId};

const ELECTION: u32 = 10;

/// An earlier version of this library had this bug: the new nodes applied all commands, but never learned who the voters
/// were. When n1 stopped, they elected nobody.
#[test]
fn nodes_that_join_with_empty_storage_survive_the_loss_of_the_first() {
    let mut cluster = Cluster::with_spares(1, 4);
    (2..=5).for_each(|id| cluster.start_empty(id));
    cluster.elect(1);
    cluster.propose(1, "before");
    (2..=5).for_each(|id| cluster.change_by(1, add_voter(id)));
    cluster.crash(1);
    for id in 2..=5 {
        assert_eq!(cluster.membership(id), "voters=[n1 n2 n3 n4 n5]");
        cluster.crash(id);
        cluster.restart(id);
    }
    cluster.pass(10 * ELECTION);
    let leader = cluster.leader().expect("four of five voters are up");
    cluster.propose(leader, "after");
    cluster.pass(2);
    (2..=5).for_each(|id| assert_eq!(cluster.applied(id), ["before", "after"]));
}

/// The log decides who the members are, even if a new node was given other voters than the initial ones.
#[test]
fn joining_node_with_wrong_initial_voters_learns_them_from_the_log() {
    let mut cluster = Cluster::with_spares(2, 2);
    let storage = MemStorage::with_voters([3, 4, 5].map(NodeId));
    *cluster.node(4) = Node::new(Config::new(NodeId(4), 4), storage, IoMode::AtOnce);
    cluster.elect(1);
    for step in [add_voter(3), remove(2), add_learner(4)] {
        cluster.change_by(1, step);
    }
    assert_eq!(cluster.membership(4), "voters=[n1 n3] learners=[n4]");
    cluster.change_by(1, add_voter(2));
    assert_eq!(cluster.membership(4), cluster.membership(1));
}
