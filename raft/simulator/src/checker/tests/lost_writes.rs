//! Tests what happens if a restored disk has forgotten something.

use super::{
    cluster::{Cluster, found, hard_state},
    guarantee_broken_by,
};
use crate::checker::invariants::{FORGOTTEN, LOSS_REMEMBERED};
use quorate::{Bytes, Envelope, LogIndex, Message, NodeId, StateRole, Term};

/// Returns a cluster in which n3 has two entries, and has voted for n1 in term 1. Its disk was restored from a backup
/// that contains neither.
fn restored() -> Cluster {
    let mut cluster = Cluster::with_a_leader();
    cluster.commit(1, 2).unwrap();
    cluster.checker.on_stopped(NodeId(3));
    cluster.checker.on_disk_restored(NodeId(3));
    cluster.restart(3, &found(hard_state(0, None, 0), &[])).unwrap();
    cluster
}

/// Lets the leader tell n3 that two entries are committed, and n3 follow it.
fn tell(cluster: &mut Cluster) {
    let message = Message::Heartbeat { commit: LogIndex(2), echo: Bytes::new() };
    let envelope = Envelope { from: NodeId(1), to: NodeId(3), term: Term(1), message };
    cluster.checker.on_heard(NodeId(3), &envelope);
    for _ in 0..2 {
        cluster.follow(3, 1, 1).unwrap();
    }
}

#[test]
fn a_promise_that_a_disk_has_forgotten_is_nobodys_fault() {
    let mut cluster = restored();
    assert!(cluster.checker.has_forgotten(NodeId(3)));
    // The candidate's log is empty, and so is that of n3. But n3 had acknowledged two entries.
    assert_eq!(guarantee_broken_by(cluster.vote(3, 2, 3)), FORGOTTEN);
}

#[test]
fn a_known_loss_is_remembered_or_the_node_stands_again() {
    let mut cluster = restored();
    tell(&mut cluster);
    cluster.restart(3, &found(hard_state(0, None, 0), &[])).unwrap();
    assert_eq!(guarantee_broken_by(cluster.vote(3, 2, 3)), LOSS_REMEMBERED);
}

#[test]
fn what_was_heard_and_not_written_down_may_be_forgotten_again() {
    let mut cluster = restored();
    let message = Message::CommitNotice { commit: LogIndex(2) };
    let envelope = Envelope { from: NodeId(1), to: NodeId(3), term: Term(1), message };
    cluster.checker.on_heard(NodeId(3), &envelope);
    cluster.show(3, hard_state(1, None, 0), StateRole::Follower).unwrap();
    cluster.restart(3, &found(hard_state(0, None, 0), &[])).unwrap();
    assert_eq!(guarantee_broken_by(cluster.vote(3, 2, 3)), FORGOTTEN);
}

#[test]
fn a_disk_that_was_brought_up_to_date_has_forgotten_nothing() {
    let mut cluster = restored();
    assert!(!cluster.checker.is_repaired(NodeId(3)));
    assert_eq!(cluster.checker.lacks_entries(), Some(NodeId(3)));
    cluster.append(3, &[(1, 1), (1, 2)]).unwrap();
    assert!(cluster.checker.is_repaired(NodeId(3)));
    assert!(!cluster.checker.has_forgotten(NodeId(3)));
    cluster.vote(3, 2, 3).unwrap();
}
