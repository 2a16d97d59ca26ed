//! Tests of nodes that lack a resource, or time, for a while.

use std::time::Duration;

use quorate::{runtime::ApplyOn, storage::DiskOptions};

use super::{execute, node, plan, seconds};
use crate::{
    Count,
    plan::{Action, Direction, MachineSettings, NetworkConditions, NodeSettings, PowerLoss},
    trace::{Fate, What},
};
use quorate::NodeId;

#[test]
fn a_node_without_descriptors_is_not_reached_again_until_it_has_some() {
    let lacks = Action::NoDescriptors { target: node(2), lasts: seconds(6) };
    // When they are back, both of them need its vote.
    let crash = |id| Action::Crash { target: node(id), power: PowerLoss::None, down: seconds(1) };
    let is_cut = |record: &&crate::trace::Record| {
        record.node == Some(NodeId(2)) && matches!(record.what, What::Ended { fate: Fate::Cut, .. })
    };
    let mut cut = std::collections::BTreeSet::new();
    // In some of these simulations, the other two nodes elect a leader before they connect to it.
    for seed in 1..=10 {
        let mut plan = plan(3, [(2, lacks.clone()), (3, crash(1)), (3, crash(3))]);
        plan.seed = seed;
        let report = execute(plan);
        cut.extend(report.trace.records().iter().filter(is_cut).map(|record| record.at.as_secs()));
    }
    assert!(!cut.is_empty() && cut.iter().all(|second| (4..9).contains(second)), "{cut:?}");
}

#[test]
fn a_leader_whose_state_machine_is_slow_in_line_loses_its_office() {
    let elections = |apply_on| {
        let mut plan = plan(3, []);
        plan.nodes.apply_on = apply_on;
        let batch = plan.nodes.election_timeout() * 3;
        plan.actions = (5..8)
            .map(|at| {
                let target = crate::plan::Target::Leader;
                crate::plan::Planned::new(
                    seconds(at),
                    Action::SlowMachine { target, batch, lasts: seconds(1) },
                )
            })
            .collect();
        execute(plan).counts.of(Count::Leaders)
    };
    let [in_line, on_a_thread] = [ApplyOn::Worker, ApplyOn::OwnThread].map(elections);
    assert!(
        in_line > on_a_thread,
        "{in_line} leaders, and {on_a_thread} with a thread for each state machine"
    );
}

#[test]
fn a_snapshot_takes_as_long_as_the_link_makes_it_take() {
    let isolate = Action::Isolate { target: node(3), direction: Direction::Both, lasts: seconds(8) };
    let simulated = |snapshot_bytes| {
        let mut plan = plan(3, [(1, isolate.clone())]);
        plan.network = NetworkConditions { bandwidth: Some(200_000), ..NetworkConditions::fair() };
        plan.machines = MachineSettings { snapshot_bytes, ..MachineSettings::default() };
        plan.nodes = NodeSettings {
            compact_after_bytes: 500,
            keep_entries: 0,
            catch_up_log_bytes: 0,
            // Entries that are still in memory can be sent without a snapshot.
            max_log_bytes_in_memory: 1_000,
            segment_bytes: DiskOptions::SEGMENT_BYTES_MIN,
            ..NodeSettings::default()
        };
        // Only whole segments of the log are removed, so the clients have to fill some.
        (plan.clients.count, plan.clients.requests, plan.clients.pause) = (3, 500, Duration::from_millis(50));
        plan.liveness_phase = seconds(500);
        let report = execute(plan);
        assert!(report.counts.of(Count::SnapshotsInstalled) > 0, "{}", report.counts);
        report.simulated
    };
    let [small, large] = [200_000, 20_000_000].map(simulated);
    assert!(large > small + seconds(80), "{small:?} and {large:?}");
}
