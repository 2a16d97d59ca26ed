//! Failures immediately after a membership change was reported as settled.

use harness::{Cluster, add_voter, remove};
use quorate_consensus::{ChangeStep, LogIndex, RawNode};

const ELECTION: u32 = 10;

/// Makes a change on n1, and stops as soon as n1 reports it as settled.
fn change_until_done(cluster: &mut Cluster, steps: &[ChangeStep], wanted: &str) {
    cluster.change(1, steps.iter().copied());
    let mut in_force = None;
    for turn in 0.. {
        assert!(turn < 10_000, "the change never ends: {}", cluster.membership(1));
        if cluster.membership(1) == wanted {
            let change = *in_force.get_or_insert(cluster.status(1).applied);
            if cluster.node(1).raw().settled() >= change {
                return;
            }
        }
        match cluster.network.in_flight.pop_front() {
            Some(message) => cluster.step(message),
            None => {
                let up: Vec<_> = cluster.ids().filter(|id| cluster.node(*id).is_up()).collect();
                up.into_iter().for_each(|id| cluster.tick(id, 1));
            }
        }
    }
}

/// The leader fails at this moment, its messages are lost, and the removed servers are shut down. The others
/// must continue.
fn go_on_without(cluster: &mut Cluster, gone: &[u64]) {
    cluster.lose_in_flight();
    gone.iter().for_each(|id| cluster.crash(*id));
    // The others must not depend on anything that is only in memory.
    let left: Vec<_> = cluster.ids().filter(|id| !gone.contains(id)).collect();
    for id in left {
        cluster.crash(id);
        cluster.restart(id);
    }
    cluster.pass(30 * ELECTION);
    assert!(cluster.leader().is_some(), "a majority of the new voters is up");
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "afterwards");
    cluster.pass(3);
    assert_eq!(cluster.applied(leader).last().map(String::as_str), Some("afterwards"));
}

/// Once a change is settled, a majority of the new voters can elect a leader. That would not hold if only the leader
/// knew that the change is committed.
#[test]
fn settled_addition_survives_leader_crash() {
    let mut cluster = Cluster::with_spares(2, 1);
    cluster.elect(1);
    change_until_done(&mut cluster, &[add_voter(3)], "voters=[n1 n2 n3]");
    go_on_without(&mut cluster, &[1]);
}

#[test]
fn settled_replacement_survives_leader_crash() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.crash(3);
    change_until_done(&mut cluster, &[remove(3), add_voter(4)], "voters=[n1 n2 n4]");
    go_on_without(&mut cluster, &[1, 3]);
}

#[test]
fn settled_removal_survives_leader_crash() {
    let mut cluster = Cluster::of(4);
    cluster.elect(1);
    change_until_done(&mut cluster, &[remove(4)], "voters=[n1 n2 n3]");
    go_on_without(&mut cluster, &[1, 4]);
}

#[test]
fn settled_full_replacement_survives_loss_of_old_voters() {
    let mut cluster = Cluster::with_spares(3, 3);
    cluster.elect(1);
    let steps = [remove(1), remove(2), remove(3), add_voter(4), add_voter(5), add_voter(6)];
    change_until_done(&mut cluster, &steps, "voters=[n4 n5 n6]");
    go_on_without(&mut cluster, &[1, 2, 3]);
}

#[test]
fn settled_self_removal_survives_leader_shutdown() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.lose("commit_notice");
    change_until_done(&mut cluster, &[remove(1)], "voters=[n2]");
    go_on_without(&mut cluster, &[1]);
}

/// As long as only the leader knows that the change is committed, it does not report the change as settled,
/// although it has applied it.
#[test]
fn change_is_not_settled_while_only_leader_knows_commit() {
    let mut cluster = Cluster::with_spares(2, 1);
    cluster.elect(1);
    let change = cluster.change(1, [add_voter(3)]);
    cluster.deliver(|_| true);
    cluster.deliver(|_| true);
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3]");
    assert!(cluster.node(1).raw().settled() < change.index);
    cluster.settle();
    assert!(cluster.node(1).raw().settled() >= change.index);
    assert_eq!(cluster.node(2).raw().settled(), LogIndex::ZERO, "only the leader finds out");
}

/// A change is not settled while it is dispatched but not yet applied, nor after the leader steps down in between.
#[test]
fn change_applied_after_step_down_is_not_settled() {
    let mut cluster = Cluster::of(4);
    cluster.elect(1);
    cluster.hold_writes(1);
    let change = cluster.change(1, [remove(4)]);
    cluster.finish_write(1);
    cluster.deliver(|_| true);
    let answers = cluster.network.take(|_| true);
    cluster.isolate(1);
    answers.into_iter().for_each(|answer| cluster.step(answer));
    assert_eq!((cluster.committed(1), cluster.node(1).waiting_applies()), (change.index.0, 1));
    assert!(cluster.node(1).settled() < change.index, "the change is only handed out");
    cluster.on(1, RawNode::step_down);
    cluster.finish_writes(1);
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3]");
    assert!(cluster.committed(2) < change.index.0);
    assert!(cluster.node(1).settled() < change.index, "only n1 knows that the change is committed");
}
