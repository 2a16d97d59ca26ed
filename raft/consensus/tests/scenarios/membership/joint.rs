//! Membership changes through joint consensus.

use harness::{Cluster, add_learner, add_voter, kind, remove};
use quorate_consensus::{Envelope, LogIndex, Message, NodeId, RawNode, ReadOutcome, Term};

/// The leader that had entered a joint configuration crashed. Its successors never left the joint
/// configuration, left it several times, or did not tell the other nodes.
/// <https://github.com/etcd-io/etcd/issues/12136>
/// <https://github.com/etcd-io/etcd/issues/14538>
/// <https://github.com/etcd-io/etcd/issues/14545>
/// <https://github.com/etcd-io/etcd/issues/12359>
/// <https://github.com/etcd-io/etcd/issues/12435>
/// <https://github.com/tikv/raft-rs/issues/411>
#[test]
fn successor_leaves_the_joint_configuration_once() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.change(1, [add_voter(4), remove(3)]);
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(1));
    assert_eq!(cluster.changes(1), [2, 4], "n1 begins to leave it, and nobody hears of that");
    cluster.succeed(1, 2);
    cluster.heal();
    cluster.pass(5);
    for id in [1, 2, 4] {
        assert_eq!(
            (cluster.membership(id), cluster.changes(id)),
            ("voters=[n1 n2 n4]".to_owned(), vec![2, 5])
        );
    }
}

/// The leader steps down after committing the joint configuration, but before applying it.
#[test]
fn joint_configuration_is_left_after_leader_steps_down() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.change(1, [add_voter(4), remove(3)]);
    cluster.settle();
    assert_eq!(cluster.committed(1), 2);
    cluster.on(1, RawNode::step_down);
    cluster.finish_writes(1);
    assert_eq!(cluster.changes(1), [2], "it has not begun to leave");
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n4] outgoing=[n1 n2 n3] auto_leave");
    for _ in 0..40 {
        cluster.pass(1);
        cluster.finish_writes(1);
    }
    for id in [1, 2, 4] {
        assert_eq!((cluster.membership(id), cluster.changes(id).len()), ("voters=[n1 n2 n4]".to_owned(), 2));
    }
}

/// A leader that is being removed must not count its own copy towards the majority of the new voters.
#[test]
fn demoted_leader_counts_only_among_the_outgoing_voters() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.enter_joint(1, [add_learner(1)]);
    cluster.settle();
    assert_eq!(cluster.membership(1), "voters=[n2 n3] outgoing=[n1 n2 n3] learners_next=[n1]");
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(1));
    assert_eq!(cluster.committed(1), 3, "of n2 and n3 only one has it");
    cluster.settle();
    assert_eq!(cluster.committed(1), 4);
}

/// A joint configuration was about to demote the leader, which therefore no longer voted for itself. If
/// it lost its leadership before the change was finished, no leader could be elected any more.
/// <https://github.com/scylladb/scylladb/issues/10618>
/// <https://github.com/cowsql/raft/issues/150>
#[test]
fn demoted_leader_votes_for_itself_while_it_is_joint() {
    let mut cluster = Cluster::with_spares(1, 1);
    cluster.elect(1);
    cluster.isolate(2);
    cluster.change(1, [add_voter(2), remove(1)]);
    cluster.settle();
    assert_eq!(cluster.membership(1), "voters=[n2] outgoing=[n1] auto_leave");
    cluster.tick(1, 20);
    assert!(!cluster.leads(1), "it cannot reach n2");
    cluster.lose_in_flight();
    cluster.heal();
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.settle();
    assert_eq!(cluster.membership(2), "voters=[n2]");
    cluster.pass(40);
    assert_eq!(cluster.leader(), Some(2));
}

/// During a joint configuration, the leader confirmed a read without a majority of the old voters.
/// <https://github.com/scylladb/scylladb/issues/29226>
#[test]
fn read_needs_both_majorities() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.enter_joint(1, [add_voter(4), add_voter(5), remove(2), remove(3)]);
    cluster.settle();
    assert_eq!(cluster.membership(1), "voters=[n1 n4 n5] outgoing=[n1 n2 n3]");
    cluster.read(1);
    for (answering, outcomes) in [(4, vec![]), (5, vec![]), (2, vec![ReadOutcome::At(LogIndex(3))])] {
        cluster.deliver(|m| m.to == NodeId(answering));
        cluster.deliver(|m| m.to == NodeId(1));
        let ended: Vec<_> = cluster.node(1).reads.iter().map(|read| read.outcome).collect();
        assert_eq!(ended, outcomes, "n{answering} has answered");
    }
}

/// A single-node cluster was moved to another node. The old node crashed or stopped before the new node
/// knew that the last step of the change was committed, and the cluster had no leader.
/// <https://github.com/redpanda-data/redpanda/issues/3055>
/// <https://github.com/microsoft/CCF/issues/5919>
/// <https://github.com/microsoft/CCF/issues/5973>
#[test]
fn replacing_sole_voter_survives_leader_crash() {
    let mut cluster = Cluster::with_spares(1, 1);
    cluster.elect(1);
    cluster.change(1, [add_voter(2), remove(1)]);
    assert_eq!(cluster.changes(1), [2, 4]);
    cluster.lose_in_flight();
    cluster.crash(1);
    cluster.restart(1);
    cluster.pass(60);
    assert_eq!((cluster.leader(), cluster.membership(2)), (Some(2), "voters=[n2]".to_owned()));
}

/// The old leader stops after completing its own removal. Its successor knows that it is the only voter, even
/// if commit notices are lost.
#[test]
fn successor_of_a_removed_leader_knows_it_is_the_only_voter() {
    let mut cluster = Cluster::with_spares(1, 1);
    cluster.elect(1);
    cluster.lose("commit_notice");
    cluster.change(1, [add_voter(2), remove(1)]);
    cluster.settle();
    assert!(!cluster.leads(1));
    assert_eq!(cluster.membership(1), "voters=[n2]");
    assert_eq!(cluster.membership(2), "voters=[n2]");
    cluster.crash(1);
    cluster.pass(40);
    assert_eq!((cluster.leader(), cluster.membership(2)), (Some(2), "voters=[n2]".to_owned()));
}

/// A node restarted during a joint configuration. It used only the new voters for elections, or for
/// committing entries.
/// <https://github.com/databendlabs/openraft/commit/6c0ccaf3>
#[test]
fn restart_in_joint_configuration_requires_both_majorities() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.enter_joint(1, [add_voter(4), add_voter(5), remove(2), remove(3)]);
    cluster.settle();
    for id in 1..=5 {
        cluster.crash(id);
        cluster.node(id).restart_with_machine();
        assert_eq!(cluster.membership(id), "voters=[n1 n4 n5] outgoing=[n1 n2 n3]");
    }
    cluster.partition(&[&[1, 4, 5], &[2, 3]]);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.settle();
    assert!(!cluster.leads(1), "of n1, n2 and n3 only one has voted for it");
    cluster.heal();
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to != NodeId(2) && m.to != NodeId(3));
    cluster.deliver(|m| kind(m) == "append_accepted");
    assert_eq!(cluster.committed(1), 4, "nor has any of them the command");
    cluster.settle();
    assert_eq!(cluster.committed(1), 5);
}

/// A leader has removed itself, and has more entries in its log after that. The only remaining voter must learn that
/// the removal is committed. Otherwise it needs the old leader's vote, which is denied because its log is shorter.
#[test]
fn removed_leader_with_longer_log_does_not_block_election() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.change(1, [remove(1)]);
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.lose("append_request");
    cluster.lose("commit_notice");
    cluster.propose(1, "in n1's log only");
    cluster.settle();
    cluster.heal();
    cluster.pass(50);
    assert_eq!(cluster.leader(), Some(2));
}

/// The removed leader has a longer log, but its successor has a later term. Pre-votes do not raise the old
/// leader's term, so all its rejections carry a stale term.
#[test]
fn removed_leader_with_longer_log_and_stale_term_does_not_block_election() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.change(1, [remove(1)]);
    cluster.deliver(|m| m.to == NodeId(2));
    for lost in ["append_request", "commit_notice", "vote_request"] {
        cluster.lose(lost);
    }
    cluster.propose(1, "in n1's log only");
    cluster.settle();
    cluster.crash(1);
    cluster.node(1).restart_with_machine();
    // A delayed message from an abandoned leadership transfer.
    cluster.step(Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message: Message::TimeoutNow });
    cluster.settle();
    assert_eq!((cluster.term(1), cluster.term(2)), (1, 2));
    cluster.heal();
    cluster.pass(50);
    assert_eq!(cluster.leader(), Some(2));
}

/// The opposite case: the new voter has the longer log, but does not know that it is a voter. The other voter
/// knows it, but cannot be elected without the new voter's vote.
#[test]
fn new_voter_learns_of_its_promotion_from_a_candidate() {
    let mut cluster = Cluster::with_spares(1, 1);
    cluster.elect(1);
    cluster.change_by(1, add_learner(2));
    cluster.hold_writes(1);
    cluster.change(1, [add_voter(2)]);
    cluster.propose(1, "on n2's disk only");
    cluster.settle();
    cluster.lose("append_request");
    cluster.lose("commit_notice");
    cluster.finish_write(1);
    cluster.finish_applies(1);
    assert_eq!(cluster.membership(1), "voters=[n1 n2]", "n1 was a majority by itself");
    assert_eq!(cluster.membership(2), "voters=[n1] learners=[n2]");
    cluster.crash(1);
    cluster.heal();
    // The state machine has stored its state.
    cluster.node(1).restart_with_machine();
    for _ in 0..100 {
        cluster.finish_writes(1);
        cluster.pass(1);
    }
    assert_eq!(cluster.leader(), Some(2));
    assert_eq!(cluster.applied(2), ["on n2's disk only"]);
}
