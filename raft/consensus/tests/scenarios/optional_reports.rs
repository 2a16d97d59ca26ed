//! The core never waits for a completion report if it gave the driver no work to do.

use harness::{Cluster, add_learner, add_voter, kind, remove};
use quorate_consensus::{LogIndex, RawNode};

/// Returns a single voter that is pipelined, and reports only what it must.
fn single_voter() -> Cluster {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.node(1).reports_only_commands = true;
    cluster.node(1).reports_only_syncs = true;
    cluster
}

#[test]
fn changes_and_elections_need_no_optional_reports() {
    for has_commands in [false, true] {
        let mut cluster = single_voter();
        for steps in [vec![add_learner(2)], vec![add_learner(3), remove(2)], vec![add_voter(1)]] {
            if has_commands {
                cluster.propose(1, "a");
            }
            cluster.change(1, steps);
            cluster.finish_writes(1);
            cluster.crash(1);
            cluster.restart(1);
            for _ in 0..20 {
                cluster.tick(1, 1);
                cluster.finish_writes(1);
            }
            assert!(cluster.leads(1));
        }
        assert_eq!(cluster.membership(1), "voters=[n1] learners=[n3]");
    }
}

#[test]
fn slow_state_machine_prevents_neither_a_campaign_nor_a_snapshot() {
    let mut cluster = single_voter();
    cluster.propose(1, "a");
    cluster.change(1, [add_learner(2)]);
    for _ in 0..5 {
        cluster.finish_write(1);
    }
    assert_eq!(cluster.membership(1), "voters=[n1] learners=[n2]");
    assert_eq!(cluster.status(1).applied, LogIndex(1));
    cluster.on(1, RawNode::step_down);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.compact(1);
    assert_eq!(cluster.node(1).snapshot_index(), LogIndex(1));
}

#[test]
fn duplicate_append_is_acknowledged_without_persist_report() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.propose(1, "a");
    let append = cluster.network.in_flight.pop_front().unwrap();
    cluster.step(append.clone());
    cluster.lose_in_flight();
    cluster.hold_writes(2);
    cluster.step(append);
    assert_eq!(cluster.deliver(|sent| kind(sent) == "append_accepted"), 1);
}
