//! Single-node membership changes.

pub(crate) mod joining;
pub(crate) mod joint;
pub(crate) mod settled_changes;
pub(crate) mod snapshots;

use harness::{Cluster, IoMode, Node, add_learner, add_voter, envelope, remove};
use quorate_consensus::{
    CampaignError, ChangeError, ConfChange, ConfChangeError, Config, Entries, EntryId, EntryKind, LogIndex,
    MemStorage, Membership, Message, NodeId, Proposal, ProposeError, RawNode, ReadError, ReadOutcome,
    StateRole, TransferError, Transition,
};

/// A change of one step.
fn single(step: quorate_consensus::ChangeStep) -> ConfChange {
    ConfChange::single(step)
}

/// A new leader proposed a membership change before it had committed an entry in its own term. An
/// uncommitted change of the previous leader was still in some logs. The two changes were committed by
/// majorities that did not overlap.
/// <https://groups.google.com/g/raft-dev/c/t4xj6dJTP6E>
/// <https://github.com/atomix/copycat/issues/23>
/// <https://github.com/akiradeveloper/sorock/issues/60>
/// <https://github.com/AxonIQ/axon-server-se/issues/120>
/// <https://github.com/databendlabs/openraft/issues/2051>
#[test]
fn change_waits_for_first_commit_of_term() {
    let mut cluster = Cluster::with_spares(4, 1);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.change(1, [add_voter(5)]);
    cluster.lose("append_accepted");
    cluster.succeed(1, 2);
    assert_eq!(cluster.try_change(2, &single(remove(1))), Err(ConfChangeError::TermNotCommitted));

    // After it has committed an entry of its own term, no node with n1's change can be elected any more.
    cluster.heal();
    cluster.isolate(1);
    cluster.pass(3);
    cluster.change(2, [remove(1)]);
    cluster.settle();
    cluster.heal();
    cluster.pass(40);
    assert_eq!(cluster.leader(), Some(2));
    assert_eq!((cluster.committed(1), cluster.membership(1)), (1, "voters=[n1 n2 n3 n4]".to_owned()));
    for id in 2..=4 {
        assert_eq!(cluster.membership(id), "voters=[n2 n3 n4]");
    }
}

/// A node started an election because the leader had asked it to, before it had applied a committed
/// membership change. A majority of the old members elected it, while a majority of the new members elected
/// another node in the same term.
/// <https://github.com/tikv/raft-rs/issues/221>
/// <https://github.com/tikv/raft-rs/issues/226>
/// <https://github.com/etcd-io/raft/issues/456>
/// <https://github.com/etcd-io/raft/issues/458>
/// <https://github.com/etcd-io/raft/issues/469>
#[test]
fn unapplied_committed_changes_prevent_a_campaign() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.hold_writes(3);
    for node in [4, 5] {
        cluster.change(1, [add_voter(node)]);
        cluster.settle();
    }
    assert_eq!(cluster.membership(2), "voters=[n1 n2 n3 n4 n5]");
    // n3 knows that both changes are committed. It cannot apply them, because they are not on its disk yet.
    assert_eq!(cluster.committed(3), 4);
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3]");

    // n1 and n3 are two of three voters in n3's view, but two of five in the view of n2, n4 and n5.
    cluster.crash(1);
    cluster.restart(1);
    cluster.partition(&[&[1, 3], &[2, 4, 5]]);
    [2, 3, 4, 5].into_iter().for_each(|id| cluster.on(id, RawNode::forget_leader));
    cluster.step(envelope(1, 3, 1, Message::TimeoutNow));
    cluster.settle();
    assert_eq!((cluster.role(3), cluster.term(3)), (StateRole::Follower, 1));
    assert!(matches!(cluster.on(3, RawNode::campaign), Err(CampaignError::UnappliedChange)));
    cluster.elect(2);

    // After it has applied the changes, it may start an election, but is not elected.
    cluster.finish_writes(3);
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3 n4 n5]");
    cluster.on(3, RawNode::campaign).unwrap();
    cluster.finish_writes(3);
    cluster.settle();
    assert!(!cluster.leads(3));
}

/// A leader started a second membership change before it had applied the first one. Changes take effect
/// only when they are applied, so the majorities before the first change and after the second did not
/// overlap.
/// <https://github.com/etcd-io/etcd/issues/7625>
/// <https://github.com/etcd-io/etcd/issues/5004>
#[test]
fn second_change_waits_until_the_first_is_applied() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.change(1, [add_voter(4)]);
    let in_flight = Err(ConfChangeError::InFlight { index: LogIndex(2), applied: LogIndex(1) });
    assert_eq!(cluster.try_change(1, &single(add_voter(5))), in_flight);
    cluster.settle();
    assert_eq!(cluster.committed(1), 2);
    assert_eq!(cluster.try_change(1, &single(add_voter(5))), in_flight, "committed is not enough");
    cluster.finish_writes(1);
    cluster.change(1, [add_voter(5)]);
}

/// A learner had been promoted to a voter but did not know it yet. It refused to vote, and without its
/// vote no leader could be elected.
/// <https://github.com/etcd-io/etcd/issues/10998>
/// <https://github.com/tikv/raft-rs/issues/58>
#[test]
fn learner_unaware_of_promotion_votes() {
    let mut cluster = Cluster::with_learners(2, 1);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.change(1, [add_voter(3)]);
    cluster.settle();
    assert_eq!(cluster.membership(2), "voters=[n1 n2 n3]");
    assert_eq!(cluster.membership(3), "voters=[n1 n2] learners=[n3]");
    cluster.heal();
    cluster.crash(1);
    [2, 3].into_iter().for_each(|id| cluster.on(id, RawNode::forget_leader));
    cluster.elect(2);
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3]");
}

/// A leader that was removing itself still counted its own copy towards the majority, stopped sending
/// entries before the change was known to the others, or continued to lead afterwards.
/// <https://github.com/etcd-io/raft/issues/77>
/// <https://github.com/etcd-io/raft/issues/79>
/// <https://github.com/canonical/raft/commit/7b500ab>
/// <https://github.com/databendlabs/openraft/commit/0023cff1>
#[test]
fn leader_that_removed_itself_tells_the_others_and_steps_down() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.change(1, [remove(1)]);
    cluster.deliver(|_| true);
    let late = cluster.network.take(|m| m.from == NodeId(3)).remove(0);
    cluster.deliver(|_| true);
    cluster.finish_write(1);
    assert_eq!(cluster.take_sent()[0], "n1@1 → n2 CommitNotice commit=2");
    // These messages are lost. The response of n3 arrives while the change is being applied.
    cluster.node(1).raw().step(late).unwrap();
    cluster.node(1).finish_apply();
    cluster.process(1);
    assert!(cluster.leads(1), "the others do not know yet that it is done");
    cluster.pass(3);
    assert_eq!(cluster.role(1), StateRole::Follower);
    cluster.finish_writes(1);
    cluster.pass(40);
    assert!(cluster.leader().is_some_and(|leader| leader != 1), "{:?}", cluster.leader());
    for id in 1..=3 {
        assert_eq!(cluster.membership(id), "voters=[n2 n3]");
    }
}

/// An uncommitted membership change was removed from the log by a new leader. The node continued to use
/// that membership, or still considered a change to be in progress.
/// <https://github.com/scylladb/scylladb/issues/30984>
/// <https://github.com/canonical/raft/issues/250>
/// <https://github.com/canonical/raft/issues/323>
#[test]
fn overwritten_change_has_no_effect() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.change(1, [add_learner(4)]);
    cluster.settle();
    cluster.isolate(1);
    cluster.change(1, [add_voter(5)]);
    assert_eq!((cluster.changes(1), cluster.membership(1)), (vec![2, 4], before_and_after().0));
    cluster.succeed(1, 2);
    cluster.heal();
    cluster.pass(3);
    assert_eq!((cluster.changes(1), cluster.membership(1)), (vec![2], before_and_after().0));
    cluster.crash(1);
    cluster.restart(1);
    cluster.pass(1);
    assert_eq!(cluster.membership(1), before_and_after().0);
    // The overwritten change blocks neither an election nor another change.
    cluster.succeed(2, 1);
    cluster.change(1, [add_voter(4)]);
    cluster.settle();
    assert_eq!(cluster.membership(3), before_and_after().1);
}

fn before_and_after() -> (String, String) {
    ("voters=[n1 n2 n3] learners=[n4]".to_owned(), "voters=[n1 n2 n3 n4]".to_owned())
}

/// Commands were proposed in the same batch as a membership change. They were committed by a majority of
/// the old members even though the change was already in effect.
/// <https://github.com/databendlabs/openraft/commit/a5064712>
#[test]
fn command_after_change_needs_new_quorum() {
    let mut cluster = Cluster::with_spares(1, 1);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.change(1, [add_voter(2)]);
    cluster.propose(1, "behind it");
    cluster.finish_write(1);
    cluster.node(1).finish_apply();
    cluster.process(1);
    assert_eq!(cluster.membership(1), "voters=[n1 n2]");
    cluster.finish_writes(1);
    assert_eq!((cluster.status(1).durable, cluster.committed(1)), (LogIndex(4), 2), "n2 does not have it");
    cluster.settle();
    assert_eq!(cluster.committed(1), 4);
}

/// A leader in a minority partition changed the membership on its side while the other side continued
/// with its own leader. Acknowledged writes were lost, or two independent clusters existed.
/// <https://github.com/RedisLabs/redisraft/issues/17>
/// <https://github.com/RedisLabs/redisraft/issues/28>
/// <https://github.com/RedisLabs/redisraft/issues/44>
/// <https://github.com/nats-io/nats-server/issues/7545>
#[test]
fn change_in_minority_partition_has_no_effect() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.change(1, [remove(4)]);
    cluster.propose(1, "never acknowledged");
    cluster.succeed(1, 2);
    cluster.change(2, [remove(5)]);
    cluster.settle();
    cluster.propose(2, "acknowledged");
    cluster.settle();
    // n1 can reach only the removed node.
    cluster.heal();
    cluster.partition(&[&[1, 5], &[2, 3, 4]]);
    cluster.pass(40);
    assert_eq!((cluster.committed(1), cluster.leader()), (1, Some(2)));
    cluster.heal();
    cluster.pass(40);
    for id in 1..=4 {
        assert_eq!(cluster.membership(id), "voters=[n1 n2 n3 n4]");
        assert_eq!(cluster.applied(id), ["acknowledged"]);
    }
}

/// The leader could not accept a membership change. It appended an empty entry in its place without
/// reporting an error, and the caller waited forever.
/// <https://github.com/etcd-io/raft/issues/354>
/// <https://github.com/cockroachdb/cockroach/issues/105797>
/// <https://github.com/etcd-io/etcd/issues/8373>
#[test]
fn rejected_change_returns_an_error_and_appends_nothing() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.settle();
    let rejection = |cluster: &mut Cluster, id, change: ConfChange| {
        let before = cluster.status(id).last_index;
        let rejection = cluster.try_change(id, &change).unwrap_err();
        assert_eq!(cluster.status(id).last_index, before, "{rejection}");
        rejection
    };
    let not_leader = ConfChangeError::NotLeader { leader: Some(NodeId(1)) };
    assert_eq!(rejection(&mut cluster, 2, single(add_voter(4))), not_leader);
    let not_joint = ConfChangeError::Change(ChangeError::NotJoint);
    assert_eq!(rejection(&mut cluster, 1, ConfChange::leave_joint()), not_joint);
    cluster.change(1, [add_voter(4)]);
    let in_flight = ConfChangeError::InFlight { index: LogIndex(2), applied: LogIndex(1) };
    assert_eq!(rejection(&mut cluster, 1, single(add_voter(5))), in_flight);
    cluster.settle();
    cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
    let transferring = ConfChangeError::TransferringLeadership { to: NodeId(2) };
    assert_eq!(rejection(&mut cluster, 1, single(add_voter(5))), transferring);
}

/// Nodes crashed when the last voter was removed, or when a member was removed while the leader was
/// still sending entries to it.
/// <https://github.com/tikv/raft-rs/issues/290>
/// <https://github.com/etcd-io/etcd/issues/13213>
///
/// In this test, the last voter is removed, by a proposal or by an entry in the log.
#[test]
fn last_voter_is_not_removed() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    for step in [remove(1), add_learner(1)] {
        let rejected = cluster.try_change(1, &single(step));
        assert_eq!(rejected, Err(ConfChangeError::Change(ChangeError::NoVoters)));
    }
    // If the leader has not checked the change, it is in the log. Then every node ignores it.
    let mut cluster = Cluster::of(3);
    let nobody = ConfChange::of((1..=3).map(remove), Transition::Auto);
    let proposal = Proposal { kind: EntryKind::ConfChange, ..Proposal::command(nobody.to_data()) };
    let entries = Entries::try_from(vec![proposal.into_entry(EntryId::new(1, 1))]).unwrap();
    let append = Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(1) };
    cluster.step(envelope(2, 1, 1, append));
    assert_eq!(
        (cluster.status(1).applied, cluster.membership(1)),
        (LogIndex(1), "voters=[n1 n2 n3]".to_owned())
    );
}

/// A response may still arrive from a member that the leader has just removed.
#[test]
fn responses_from_removed_member_are_ignored() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.tick(1, 1);
    cluster.deliver(|m| m.to == NodeId(3));
    let late = cluster.network.take(|m| m.from == NodeId(3));
    assert_eq!(late.len(), 2, "an acknowledgement and the answer to a heartbeat");
    cluster.change(1, [remove(3)]);
    cluster.settle();
    let ignored = cluster.status(1).ignored;
    late.into_iter().for_each(|answer| cluster.step(answer));
    assert_eq!((cluster.status(1).ignored, cluster.rejected.len()), (ignored + 2, 0));
    assert!(cluster.leads(1));
}

/// An entry, a read or an election was waiting for a majority. A membership change made the required
/// majority smaller, so that enough nodes had already answered. But nobody checked again, and the operation
/// kept waiting.
/// <https://github.com/tikv/raft-rs/issues/221>
/// <https://github.com/tikv/raft-rs/issues/363>
///
/// Elections are never affected, because no node starts one while a committed membership change is not
/// applied yet.
#[test]
fn smaller_quorum_completes_waiting_operations() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.change(1, [remove(2)]);
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.propose(1, "waits");
    cluster.read(1);
    (0..3).for_each(|_| cluster.finish_write(1));
    assert_eq!((cluster.status(1).durable, cluster.committed(1)), (LogIndex(3), 1));
    // n2 acknowledges only the change.
    assert_eq!(cluster.deliver(|m| m.message == Message::AppendAccepted { matched: LogIndex(2) }), 1);
    assert_eq!((cluster.membership(1), cluster.committed(1)), ("voters=[n1]".to_owned(), 3));
    let reads: Vec<_> = cluster.node(1).reads.iter().map(|read| read.outcome).collect();
    assert_eq!(reads, [ReadOutcome::At(LogIndex(1))]);
}

/// A node that was not part of a cluster yet crashed when it was asked to change the membership.
/// <https://github.com/databendlabs/openraft/commit/bcc9ac2c>
/// <https://github.com/databendlabs/openraft/commit/cd7ff90e>
#[test]
fn operations_on_a_node_without_a_cluster_are_rejected() {
    let mut cluster = Cluster::of(1);
    let nowhere = MemStorage::with_membership(Membership::default());
    *cluster.node(1) = Node::new(Config::new(NodeId(1)), nowhere, IoMode::AtOnce);
    cluster.tick(1, 50);
    assert_eq!((cluster.role(1), cluster.term(1), cluster.take_sent()), (StateRole::Follower, 0, vec![]));
    let add = single(add_voter(1));
    assert_eq!(cluster.try_change(1, &add), Err(ConfChangeError::NotLeader { leader: None }));
    assert_eq!(cluster.status(1).membership.after(&add), Err(ChangeError::NotBootstrapped));
    assert!(matches!(cluster.on(1, RawNode::campaign), Err(CampaignError::NotVoter)));
    assert_eq!(cluster.on(1, |raw| raw.propose("a")), Err(ProposeError::NoLeader));
    assert_eq!(cluster.on(1, RawNode::read_index), Err(ReadError::NoLeader));
    let transfer = cluster.on(1, |raw| raw.transfer_leader(NodeId(2)));
    assert_eq!(transfer, Err(TransferError::NotLeader { leader: None }));
}

/// A new leader must not start a membership change while one from its predecessor is pending in the log.
#[test]
fn inherited_change_blocks_new_change() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.change(1, [add_voter(4)]);
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.lose_in_flight();
    cluster.lose("append_accepted");
    cluster.succeed(1, 2);
    let in_flight = Err(ConfChangeError::InFlight { index: LogIndex(2), applied: LogIndex(1) });
    assert_eq!(cluster.try_change(2, &single(add_voter(5))), in_flight);
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.membership(2), "voters=[n1 n2 n3 n4]");
    cluster.change(2, [add_voter(5)]);
}

#[test]
fn removed_or_demoted_leader_transfers_leadership_immediately() {
    for steps in [vec![remove(1)], vec![add_learner(1)], vec![remove(1), add_learner(2)]] {
        for unreachable in 3..=5 {
            let mut cluster = Cluster::of(5);
            cluster.elect(1);
            cluster.isolate(unreachable);
            cluster.change(1, steps.clone());
            cluster.settle();
            assert!(matches!(cluster.leader(), Some(2..)), "{steps:?} without n{unreachable}");
        }
    }
}

#[test]
fn removed_leader_transfers_leadership_under_load() {
    for size in 2..=5 {
        let mut cluster = Cluster::of(size);
        cluster.elect(1);
        cluster.change(1, [remove(1)]);
        while cluster.leads(1) {
            let _proposed = cluster.on(1, |raw| raw.propose("a"));
            let next = cluster.network.in_flight.pop_front().unwrap();
            cluster.step(next);
        }
        cluster.settle();
        assert!(cluster.leader().is_some(), "{size} nodes");
    }
}
