//! Nodes that join a cluster without knowing its initial members, as is usual in raft-rs applications.

use harness::{Cluster, IoMode, Node, add_learner, add_voter, remove};
use quorate_consensus::{Config, HardState, MemStorage, NodeId, ReadyError, StepError, UsageError};

const ELECTION: u32 = 10;

/// Nodes that join with empty storage must learn who the voters are, so that they can elect a leader when n1 stops.
#[test]
fn nodes_joining_with_empty_storage_survive_loss_of_initial_voter() {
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
/// These voters cannot elect a leader without a member of the cluster.
#[test]
fn joining_node_with_wrong_initial_voters_learns_them_from_the_log() {
    let mut cluster = Cluster::with_spares(2, 2);
    let storage = MemStorage::with_voters([1, 2, 5].map(NodeId));
    *cluster.node(4) = Node::new(Config::new(NodeId(4)), storage, IoMode::AtOnce);
    cluster.elect(1);
    for step in [add_voter(3), remove(2), add_learner(4)] {
        cluster.change_by(1, step);
    }
    assert_eq!(cluster.membership(4), "voters=[n1 n3] learners=[n4]");
    cluster.change_by(1, add_voter(2));
    assert_eq!(cluster.membership(4), cluster.membership(1));
}

/// Returns a cluster in which n1 has taken a command, and n2 was created with `voters`.
fn with_joiner(voters: &[u64]) -> Cluster {
    let mut cluster = Cluster::with_spares(1, 1);
    let storage = MemStorage::with_voters(voters.iter().copied().map(NodeId));
    *cluster.node(2) = Node::new(Config::new(NodeId(2)), storage, IoMode::AtOnce);
    cluster.elect(1);
    cluster.propose(1, "ours");
    cluster
}

#[test]
fn joining_node_that_has_elected_itself_rejects_the_leader() {
    // Restarting a node raises its term. The cases put the leader's term above, below and equal to n2's.
    for (restarted, has_snapshot) in
        [(Some(1), false), (Some(1), true), (Some(2), false), (None, false), (None, true)]
    {
        let mut cluster = with_joiner(&[2]);
        cluster.elect(2);
        cluster.propose(2, "its own");
        if has_snapshot {
            cluster.compact(2);
        }
        if let Some(id) = restarted {
            cluster.restart(id);
            cluster.elect(id);
        }
        cluster.change_by(1, add_learner(2));
        assert!(matches!(cluster.rejected[..], [StepError::OtherCluster { from: NodeId(1) }, ..]));
        assert_eq!(cluster.progress(1, 2).matched.0, 0);
    }
}

#[test]
fn joining_node_whose_voters_could_elect_a_leader_stops_at_the_first_change() {
    for voters in [&[2][..], &[2, 3], &[1, 2, 3]] {
        let mut cluster = with_joiner(voters);
        let change = cluster.change(1, [add_learner(2)]);
        let error = loop {
            cluster.deliver(|sent| sent.to == NodeId(1));
            for sent in cluster.network.take(|_| true) {
                cluster.node(2).raw().step(sent).unwrap();
            }
            match cluster.node(2).try_take_ready(IoMode::AtOnce, |_| {}) {
                Ok(sent) => cluster.network.send(sent.expect("it stops before it has caught up")),
                Err(error) => break error,
            }
        };
        assert!(matches!(error, ReadyError::Usage(UsageError::OtherCluster { id }) if id == change));
    }
}

#[test]
fn single_voter_recognizes_leader_of_own_cluster() {
    let mut cluster = Cluster::with_spares(1, 2);
    cluster.elect(1);
    cluster.change(1, [add_voter(2), add_voter(3)]);
    cluster.settle();
    cluster.succeed(1, 2);
    cluster.heal();
    cluster.tick(2, 1);
    let heartbeat = cluster.network.take(|sent| sent.to == NodeId(1)).remove(0);

    // After a restart, n1 is the only voter until it has handed out the changes again.
    cluster.restart(1);
    assert_eq!(cluster.membership(1), "voters=[n1]");
    cluster.step(heartbeat.clone());
    cluster.pass(2);
    assert!(cluster.rejected.is_empty(), "{:?}", cluster.rejected);

    // Now it really is the only one, and a message of the former leader comes late.
    cluster.change(2, [remove(2), remove(3)]);
    cluster.settle();
    assert!(cluster.leads(1));
    cluster.step(heartbeat);
    assert!(cluster.rejected.is_empty(), "{:?}", cluster.rejected);
}

#[test]
fn initial_voter_follows_leader_after_losing_membership_entries() {
    let mut cluster = Cluster::with_spares(1, 2);
    cluster.elect(1);
    let hard_state = HardState { has_lost_entries: true, ..cluster.status(1).hard_state };
    cluster.change(1, [add_voter(2), add_voter(3)]);
    cluster.settle();
    cluster.succeed(1, 2);
    cluster.propose(2, "a");
    cluster.restore_older_disk(1, 1);
    cluster.node(1).disk().set_hard_state(hard_state);
    cluster.restart(1);
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.applied(1), ["a"]);
}
