//! Counts work that simulated clusters do more often than necessary, because this does not break anything.

use std::time::Duration;

use quorate_simulator::{
    Count, Report,
    plan::{
        Action, ClientSettings, DiskSettings, MachineSettings, NetworkConditions, NodeSettings, Plan,
        Planned, Profile, Target,
    },
};
use simulations::simulate;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns a plan with three busy nodes, default settings, and a good network.
fn plan() -> Plan {
    let clients = ClientSettings {
        count: 8,
        pause: 100 * MILLISECOND,
        timeout: 5 * SECOND,
        lost: 0,
        requests: 5_000,
        steady_reads: false,
        expect_restores: false,
        extreme_arguments: false,
    };
    Plan {
        learners: 0,
        spares: 0,
        nodes: NodeSettings::default(),
        network: NetworkConditions::fair(),
        disks: DiskSettings { sync_min: MILLISECOND / 10, sync_max: MILLISECOND },
        machines: MachineSettings::default(),
        clock_rates: Vec::new(),
        clients,
        fault_phase: 30 * SECOND,
        actions: Vec::new(),
        ..Profile::Baseline.draw(1, Some(3))
    }
}

fn carry_out(plan: Plan) -> Report {
    let report = simulate(plan, false);
    assert_eq!(report.violation, None);
    assert!(report.counts.of(Count::Commits) > 500, "{}", report.counts);
    report
}

#[test]
fn a_follower_with_a_slow_disk_is_sent_each_entry_once() {
    for ticks in [2, 5, 10] {
        let mut plan = plan();
        let slow = |node| Action::SlowDisk {
            target: Target::Node(quorate::NodeId(node)),
            sync: plan.nodes.tick * ticks,
            lasts: 27 * SECOND,
        };
        plan.actions = (1..=3).map(|node| Planned::new(2 * SECOND, slow(node))).collect();
        let counts = carry_out(plan).counts;
        let (sent, again) = (counts.of(Count::EntriesSent), counts.of(Count::EntriesSentAgain));
        assert_eq!(again, 0, "of {sent} entries, with syncs of {ticks} ticks");
    }
}
