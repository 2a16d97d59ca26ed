//! Tests the checks of leadership guards and fencing tokens.

use super::{cluster::Cluster, guarantee_broken_by};
use crate::{
    checker::{
        StartedGuard,
        invariants::{FENCING, ONE_GUARD},
    },
    violation::BrokenGuarantee,
};
use quorate::{FencingToken, NodeId, Term};

fn start(
    cluster: &mut Cluster,
    node: u64,
    (epoch, term): (u64, u64),
    others: &[u64],
) -> Result<(), BrokenGuarantee> {
    let others = others.iter().copied().map(NodeId).collect();
    let token = FencingToken::from((epoch, term));
    let started = StartedGuard { token, term: Some(Term(term)), epoch_before: 0, others };
    cluster.checker.on_guard_started(NodeId(node), &started, &mut cluster.counts)
}

fn write(cluster: &mut Cluster, term: u64, token: (u64, u64)) -> Result<(), BrokenGuarantee> {
    cluster.checker.on_guarded_write(Term(term), token.into(), &mut cluster.counts)
}

#[test]
fn one_guard_two_nodes_hold_one() {
    let mut cluster = Cluster::with_a_leader();
    start(&mut cluster, 1, (0, 1), &[]).unwrap();
    assert_eq!(guarantee_broken_by(start(&mut cluster, 2, (0, 2), &[1])), ONE_GUARD);
}

#[test]
fn one_guard_a_smaller_token_follows() {
    let mut cluster = Cluster::with_a_leader();
    start(&mut cluster, 1, (5, 1), &[]).unwrap();
    cluster.checker.on_guard_ended(NodeId(1), (5, 1).into()).unwrap();
    assert_eq!(guarantee_broken_by(start(&mut cluster, 2, (0, 2), &[])), ONE_GUARD);
}

#[test]
fn one_guard_starts_and_ends_do_not_alternate() {
    let mut cluster = Cluster::with_a_leader();
    start(&mut cluster, 1, (0, 1), &[]).unwrap();
    assert_eq!(guarantee_broken_by(start(&mut cluster, 1, (0, 1), &[])), ONE_GUARD);
    let mut cluster = Cluster::with_a_leader();
    assert_eq!(guarantee_broken_by(cluster.checker.on_guard_ended(NodeId(1), (0, 1).into())), ONE_GUARD);
}

#[test]
fn fencing_a_token_without_the_epoch_of_the_state() {
    let mut cluster = Cluster::with_a_leader();
    let token = FencingToken::from((0, 1));
    let started = StartedGuard { token, term: Some(Term(1)), epoch_before: 2, others: Vec::new() };
    let seen = cluster.checker.on_guard_started(NodeId(1), &started, &mut cluster.counts);
    assert_eq!(guarantee_broken_by(seen), FENCING);
}

#[test]
fn fencing_a_late_write_is_taken() {
    let mut cluster = Cluster::with_a_leader();
    write(&mut cluster, 2, (0, 2)).unwrap();
    write(&mut cluster, 1, (0, 1)).unwrap();
    assert_eq!(guarantee_broken_by(write(&mut cluster, 1, (5, 1))), FENCING);
}

#[test]
fn fencing_a_new_leader_is_refused() {
    let mut cluster = Cluster::with_a_leader();
    write(&mut cluster, 1, (5, 1)).unwrap();
    assert_eq!(guarantee_broken_by(write(&mut cluster, 2, (0, 2))), FENCING);
}
