//! Tests several groups on the same machines. What happens to a machine happens to all of them.

use std::{collections::BTreeSet, time::Duration};

use super::{execute, node, plan, seconds};
use crate::{
    Count, Report,
    plan::{Action, GroupSettings, NodeSettings, Plan, PowerLoss, Target},
    trace::{Record, What},
};
use quorate::{NodeId, StateRole};

fn group(voters: impl IntoIterator<Item = u64>, clients: usize) -> GroupSettings {
    GroupSettings {
        voters: voters.into_iter().map(NodeId).collect(),
        clients,
        keeps_guard: false,
        is_needed: false,
    }
}

/// Returns a plan for three machines with three groups: one on all of them, one on the last two, and one on the second
/// alone.
fn three_groups(actions: impl IntoIterator<Item = (u64, Action)>) -> Plan {
    let mut plan = plan(3, actions);
    plan.groups = vec![group([2, 3], 1), group([2], 1)];
    plan
}

/// Returns the groups in which something like this happened at a node, after so many seconds.
fn groups_with(report: &Report, id: u64, after: u64, is_meant: impl Fn(&What) -> bool) -> BTreeSet<usize> {
    let is_there = |record: &&Record| record.node == Some(NodeId(id)) && record.at >= seconds(after);
    let records = report.trace.records().iter().filter(is_there);
    records.filter(|record| is_meant(&record.what)).map(|record| record.group).collect()
}

#[test]
fn all_nodes_of_a_machine_fail_and_come_back_together() {
    for power in [PowerLoss::None, PowerLoss::Whole] {
        let crash = Action::Crash { target: node(2), power, down: seconds(1) };
        let report = execute(three_groups([(5, crash)]));
        let groups = |is_meant: fn(&What) -> bool| groups_with(&report, 2, 5, is_meant);
        assert_eq!(groups(|what| matches!(what, What::Stopped(_))), [0, 1, 2].into(), "{power:?}");
        assert_eq!(groups(|what| matches!(what, What::Started)), [0, 1, 2].into(), "{power:?}");
        assert_eq!(groups_with(&report, 3, 5, |what| matches!(what, What::Stopped(_))), [].into());
    }
}

#[test]
fn the_leader_of_a_group_is_another_one_than_that_of_the_first() {
    let mut plan =
        three_groups([(5, Action::Pause { target: Target::Leader, lasts: Duration::from_secs(1) })]);
    plan.actions[0].group = 2;
    let report = execute(plan);
    let paused = report.trace.records().iter().find(|record| matches!(record.what, What::Paused(true)));
    // This is the only node of that group.
    assert_eq!(paused.map(|record| (record.group, record.node)), Some((2, Some(NodeId(2)))));
}

#[test]
fn an_idle_group_sends_nothing_and_has_another_leader_soon_after_its_own_has_died() {
    let crash = Action::Crash { target: Target::Leader, power: PowerLoss::Whole, down: seconds(8) };
    let mut plan = plan(3, [(10, crash)]);
    plan.nodes = NodeSettings::default();
    (plan.groups, plan.actions[0].group) = (vec![group(1..=3, 0)], 1);
    let report = execute(plan);
    let records = || report.trace.records().iter().filter(|record| record.group == 1);
    let at = |is_meant: fn(&What) -> bool, from: u64, to: u64| {
        let is_then = move |record: &&Record| (seconds(from)..seconds(to)).contains(&record.at);
        records().filter(is_then).filter(|record| is_meant(&record.what)).count()
    };
    assert_eq!(at(|what| matches!(what, What::Quiesced(true)), 0, 9), 3, "{}", report.trace);
    assert_eq!(at(|what| matches!(what, What::Sent { .. }), 5, 10), 0);
    assert!(at(|what| matches!(what, What::Role { role: StateRole::Leader, .. }), 10, 14) > 0);
    // The remaining two nodes have nothing to do either.
    assert_eq!(at(|what| matches!(what, What::Sent { .. }), 15, 18), 0);
}

#[test]
fn an_idle_group_loses_nothing_while_a_busy_one_cuts_the_log_that_they_share() {
    let mut plan = plan(3, [(30, Action::CrashAll { down: seconds(1) })]);
    plan.nodes = NodeSettings { compact_after_bytes: 2_000, keep_entries: 0, ..NodeSettings::default() };
    (plan.clients.count, plan.clients.pause, plan.clients.requests) = (8, Duration::from_millis(50), 10_000);
    (plan.fault_phase, plan.groups) = (seconds(32), vec![group(1..=3, 0)]);
    let report = execute(plan);
    assert!(report.counts.of(Count::SnapshotsMade) > 100, "{}", report.counts);
}
