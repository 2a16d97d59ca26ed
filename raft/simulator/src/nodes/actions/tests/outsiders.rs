//! Tests with non-members, with disks that were replaced, and with operators who rely on reports.

use super::{execute, node, plan, seconds};
use crate::{
    Count, Report,
    plan::{Action, Claim, PowerLoss, Target},
    trace::What,
};
use quorate::NodeId;

const CLAIMS: [Claim; 7] = [
    Claim::Vote,
    Claim::PreVote,
    Claim::Heartbeat,
    Claim::Append,
    Claim::Answer,
    Claim::Grant,
    Claim::Acknowledgement,
];

/// Returns when a node's process ended, in microseconds.
fn stopped(report: &Report, id: u64) -> Vec<u128> {
    let of_it = report.trace.records().iter().filter(|record| record.node == Some(NodeId(id)));
    of_it
        .filter(|record| matches!(record.what, What::Stopped(_)))
        .map(|record| record.at.as_micros())
        .collect()
}

/// Returns when an operator was told that something is done, in microseconds.
fn done(report: &Report) -> Vec<u128> {
    let done = report.trace.records().iter().filter(|record| record.what.to_string().ends_with(" is done"));
    done.map(|record| record.at.as_micros()).collect()
}

#[test]
fn a_cluster_goes_on_whatever_strangers_say() {
    for ahead in [0, 1, 1 << 40, u64::MAX / 2, u64::MAX] {
        let says = |claim| Action::StrayMessage { from: NodeId(99), to: Target::Leader, claim, ahead };
        let report = execute(plan(3, (3..).zip(CLAIMS.map(says))));
        assert_eq!(report.counts.of(Count::FaultStrayMessage), CLAIMS.len() as u64);
        assert!(report.counts.of(Count::Commands) > 100, "{ahead} terms ahead");
    }
}

#[test]
fn nobody_speaks_for_a_node_that_runs() {
    let says = Action::StrayMessage { from: NodeId(2), to: node(1), claim: Claim::Vote, ahead: 1 };
    assert_eq!(execute(plan(3, [(5, says)])).counts.of(Count::FaultStrayMessage), 0);
}

#[test]
fn what_is_held_back_arrives_late_and_does_no_harm() {
    let hold = Action::HoldBack { target: Target::Leader, lasts: seconds(3), late: seconds(4) };
    let counts = execute(plan(3, [(4, hold.clone()), (9, hold)])).counts;
    assert!(counts.of(Count::MessagesHeldBack) > 0);
}

#[test]
fn a_node_with_a_restored_disk_is_brought_up_to_date() {
    let restore = |target| Action::Restore { target, down: seconds(1) };
    let report = execute(plan(3, [(3, Action::BackUp), (8, restore(node(1))), (14, restore(node(2)))]));
    assert_eq!(report.counts.of(Count::DisksRepaired), 2);
    assert_eq!(report.counts.of(Count::NodesReplaced), 0);
}

#[test]
fn a_node_with_another_ones_disk_is_replaced() {
    let copy = Action::CopyDisk { from: node(1), to: node(2), down: seconds(1) };
    assert_eq!(execute(plan(3, [(5, copy)])).counts.of(Count::NodesReplaced), 1);
    let swap = Action::SwapDisks { nodes: [NodeId(1), NodeId(4)], down: seconds(1) };
    assert_eq!(execute(plan(5, [(5, swap.clone())])).counts.of(Count::NodesReplaced), 2);
    assert_eq!(
        execute(plan(4, [(5, swap)])).counts.of(Count::FaultSwappedDisks),
        0,
        "two of four are too many"
    );
}

#[test]
fn a_node_that_was_removed_is_switched_off_for_good_when_that_is_reported() {
    let replace = |old, new| Action::Replace { target: node(old), new: NodeId(new) };
    let report = execute(plan(3, [(4, replace(1, 4)), (7, replace(2, 5)), (10, replace(3, 6))]));
    let (done, gone) = (done(&report), [1, 2, 3].map(|id| stopped(&report, id)).concat());
    assert_eq!((done.len(), gone.len()), (3, 3));
    let at_once = done.iter().filter(|then| gone.contains(then)).count();
    assert!(at_once > 0, "done at {done:?}, switched off at {gone:?}");
}

#[test]
fn the_node_that_reports_a_change_is_the_next_to_fail() {
    let fail = Action::FailAfterChange { power: PowerLoss::Whole, down: seconds(10) };
    let report = execute(plan(2, [(5, fail), (5, Action::AddVoter { node: NodeId(3) })]));
    assert_eq!(report.counts.of(Count::FaultAfterChange), 1);
    let leader = [1, 2].map(|id| stopped(&report, id)).concat();
    assert_eq!(leader.first(), done(&report).first());
}
