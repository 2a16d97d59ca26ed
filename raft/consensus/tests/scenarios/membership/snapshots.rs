//! Interactions between snapshots and membership changes.

use harness::{Cluster, add_learner, add_voter, envelope, remove};
use quorate_consensus::{
    CampaignError, Config, EntryId, Membership, Message, NodeId, RawNode, Snapshot, StateRole, Storage,
};

/// Creates a cluster of three voters and some nodes that are not members yet. All of them read old entries
/// from disk, so that compacted entries are really gone.
fn forgetful(spares: u64) -> Cluster {
    let forget = |config: &mut Config| {
        (config.overrides.snapshot_ticks, config.max_log_bytes_in_memory) = (Some(20), 0);
    };
    Cluster::with_spares_and_config(3, spares, forget)
}

fn propose(cluster: &mut Cluster, leader: u64, text: &str) {
    cluster.propose(leader, text);
    cluster.settle();
}

/// Snapshots and the membership did not match. A second snapshot without a membership change since the
/// first contained an old membership or none. An uncommitted change stayed in effect after a snapshot had
/// replaced it. An old snapshot reverted a newer membership, or a newer membership was stored together with
/// an older state.
/// <https://github.com/databendlabs/openraft/issues/1808>
/// <https://github.com/databendlabs/openraft/commit/447dc11c>
/// <https://github.com/databendlabs/openraft/commit/dba24036>
///
/// In this test, there is no membership change between two snapshots.
#[test]
fn membership_is_kept_across_two_snapshots() {
    let mut cluster = forgetful(1);
    cluster.elect(1);
    cluster.isolate(4);
    cluster.change(1, [add_voter(4)]);
    cluster.settle();
    for text in ["a", "b"] {
        propose(&mut cluster, 1, text);
        cluster.compact(1);
    }
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3 n4]");
    cluster.heal();
    cluster.pass(40);
    assert_eq!(cluster.membership(4), "voters=[n1 n2 n3 n4]");
}

/// An uncommitted membership change has no effect once a snapshot has replaced the log.
#[test]
fn snapshot_discards_an_uncommitted_change() {
    let mut cluster = forgetful(1);
    cluster.elect(1);
    cluster.isolate(1);
    for text in ["x", "y", "z"] {
        cluster.propose(1, text);
    }
    cluster.change(1, [add_voter(4)]);
    assert_eq!(cluster.changes(1), [5]);
    cluster.succeed(1, 2);
    propose(&mut cluster, 2, "a");
    cluster.compact(2);
    cluster.heal();
    cluster.pass(5);
    assert_eq!(
        cluster.node(1).disk().snapshot().unwrap().unwrap().last,
        EntryId::new(2, 3),
        "it was installed"
    );
    assert_eq!((cluster.changes(1), cluster.membership(1)), (vec![], "voters=[n1 n2 n3]".to_owned()));
    // The discarded change does not block an election once the log grows back to its index.
    ["b", "c"].into_iter().for_each(|text| propose(&mut cluster, 2, text));
    cluster.pass(1);
    cluster.succeed(2, 1);
    assert_eq!(cluster.applied(1), ["b", "c"]);
}

/// A snapshot from before a membership change must not revert that change.
#[test]
fn stale_snapshot_does_not_revert_membership() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.change(1, [add_voter(4)]);
    cluster.settle();
    let membership = Membership::of_voters((1..=3).map(NodeId));
    let snapshot =
        Snapshot { last: EntryId::new(1, 1), membership, data: 0_u64.to_be_bytes().to_vec().into() };
    cluster.step(envelope(1, 3, 1, Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None }));
    cluster.settle();
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3 n4]");
}

/// A node receives a snapshot while it is still applying an earlier membership change. After a crash, it must not
/// combine the snapshot's membership with its older state.
#[test]
fn membership_matches_state_after_crash_during_snapshot_install() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.hold_writes(3);
    cluster.change(1, [add_voter(4)]);
    cluster.settle();
    cluster.finish_write(3);
    cluster.settle();
    let membership = Membership::of_voters([1, 2, 3, 5].map(NodeId));
    let snapshot =
        Snapshot { last: EntryId::new(1, 9), membership, data: 0_u64.to_be_bytes().to_vec().into() };
    cluster.step(envelope(1, 3, 1, Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None }));
    cluster.node(3).finish_apply();
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3 n5]");
    // The state machine has applied the change, but the snapshot was never written.
    cluster.crash(3);
    cluster.node(3).restart_with_machine();
    assert_eq!((cluster.status(3).applied.0, cluster.membership(3)), (2, "voters=[n1 n2 n3 n4]".to_owned()));
}

/// A snapshot was taken during a joint configuration but stored only the new voters. After it was
/// restored, these voters made decisions without the old ones.
/// <https://github.com/etcd-io/raft/commit/e515a67>
/// <https://github.com/tikv/raft-rs/issues/416>
#[test]
fn snapshot_preserves_joint_configuration() {
    let mut cluster = forgetful(1);
    cluster.elect(1);
    cluster.isolate(4);
    cluster.enter_joint(1, [add_voter(4), remove(3)]);
    cluster.settle();
    cluster.compact(1);
    cluster.heal();
    cluster.pass(3);
    assert_eq!(cluster.membership(4), "voters=[n1 n2 n4] outgoing=[n1 n2 n3]");
    cluster.crash(4);
    cluster.restart(4);
    assert_eq!(cluster.membership(4), "voters=[n1 n2 n4] outgoing=[n1 n2 n3]");
    // n1 and n4 are a majority of the incoming voters, but not of the outgoing ones.
    cluster.partition(&[&[1, 4], &[2, 3]]);
    cluster.on(1, RawNode::step_down);
    cluster.on(4, RawNode::campaign).unwrap();
    cluster.settle();
    assert!(!cluster.leads(4));
}

/// A snapshot contained the promotion of one learner to a voter. Another learner that received this
/// snapshot became a voter too.
/// <https://github.com/lni/dragonboat/issues/94>
/// <https://github.com/tikv/raft-rs/issues/269>
/// <https://github.com/databendlabs/openraft/commit/39690593>
#[test]
fn snapshot_that_promotes_one_learner_does_not_promote_another() {
    let mut cluster = forgetful(2);
    cluster.elect(1);
    for step in [add_learner(4), add_learner(5)] {
        cluster.change(1, [step]);
        cluster.settle();
    }
    cluster.isolate(5);
    cluster.change(1, [add_voter(4)]);
    cluster.settle();
    cluster.compact(1);
    cluster.heal();
    cluster.pass(3);
    assert_eq!(
        cluster.node(5).disk().snapshot().unwrap().unwrap().last,
        EntryId::new(1, 7),
        "it was installed"
    );
    assert_eq!(cluster.membership(5), "voters=[n1 n2 n3 n4] learners=[n5]");
    cluster.isolate(5);
    cluster.tick(5, 50);
    assert!(matches!(cluster.on(5, RawNode::campaign), Err(CampaignError::NotVoter)));
    assert_eq!(cluster.role(5), StateRole::Follower);
}
