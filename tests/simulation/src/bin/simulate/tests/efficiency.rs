//! Checks for redundant work, which the correctness checks cannot detect.

use std::time::Duration;

use crate::simulate;
use quorate_simulator::{
    Count, Report,
    plan::{DiskSettings, Fault, NetworkConditions, NodeSettings, Plan, Planned, Profile, Target},
};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns a plan with three busy nodes, default settings, and a good network.
fn plan() -> Plan {
    let mut plan = Plan {
        nodes: NodeSettings::default(),
        network: NetworkConditions::fair(),
        disks: DiskSettings { sync_min: MILLISECOND / 10, sync_max: MILLISECOND },
        client_programs: Vec::new(),
        groups: Vec::new(),
        on_disk: false,
        fault_phase: 16 * SECOND,
        ..Profile::Mixed.draw(1, Some(3))
    };
    (plan.clients.count, plan.clients.pause, plan.clients.lost) = (8, 100 * MILLISECOND, 0);
    plan
}

fn execute(plan: Plan) -> Report {
    let report = simulate(plan, false);
    assert_eq!(report.violation, None);
    assert!(report.counts.of(Count::Commits) > 50, "{}", report.counts);
    report
}

#[test]
fn slow_follower_disk_causes_no_retransmissions() {
    for ticks in [2, 5, 10] {
        let mut plan = plan();
        let slow = |number| Fault::SlowDisk(plan.nodes.tick * ticks).on(Target::Machine(number), 7 * SECOND);
        // Slow the disks only after the first election, because a new leader may have to probe for the end of
        // a follower's log.
        plan.actions = (1..=3).map(|number| Planned::new(8 * SECOND, slow(number))).collect();
        let counts = execute(plan).counts;
        let (sent, again) = (counts.of(Count::EntriesSent), counts.of(Count::EntriesSentAgain));
        assert_eq!(again, 0, "retransmissions among {sent} entries, with fsyncs of {ticks} ticks");
    }
}
