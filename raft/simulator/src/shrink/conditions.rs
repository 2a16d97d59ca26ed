//! Simplifies the conditions: a good network, constant disks, true clocks, and default settings.

use serde_json::{Map, Value};

use super::Search;
use crate::plan::{MachineSettings, NetworkConditions, NodeSettings, Plan};

impl Search<'_> {
    /// Gives everything its usual value where that is possible.
    pub(super) fn simplify_conditions(&mut self) {
        self.simplify_network();
        self.keeps(|plan| plan.secrets = false);
        self.keeps(|plan| plan.disks.sync_max = plan.disks.sync_min);
        self.keeps(|plan| plan.machines = MachineSettings::default());
        self.keeps(|plan| plan.machines.durable = 0);
        self.keeps(|plan| plan.clients.lost = 0);
        self.keeps(|plan| plan.clients.steady_reads = false);
        if !self.keeps(|plan| plan.clock_rates.clear()) {
            for node in 0..self.plan.clock_rates.len() {
                self.keeps(|plan| plan.clock_rates[node] = 0);
            }
        }
        self.keeps(|plan| defaults().into_iter().for_each(|(name, value)| set(&mut plan.nodes, name, value)));
        for (name, value) in defaults() {
            self.keeps(|plan| set(&mut plan.nodes, name, value));
        }
    }

    fn simplify_network(&mut self) {
        if self.keeps(|plan| plan.network = NetworkConditions::fair()) {
            return;
        }
        let fair = |plan: &mut Plan| {
            let NetworkConditions { delay_min, delay_max, .. } = NetworkConditions::fair();
            (plan.network.delay_min, plan.network.delay_max) = (delay_min, delay_max);
        };
        let simpler: [fn(&mut Plan); 6] = [
            fair,
            |plan| plan.network.bandwidth = None,
            |plan| plan.network.lost = 0,
            |plan| plan.network.doubled = 0,
            |plan| plan.network.overtaken = 0,
            |plan| plan.network.corrupted = 0,
        ];
        for change in simpler {
            self.keeps(change);
        }
    }
}

/// These settings keep their values. Most of them decide how fast a cluster recovers, and the plan only gives it a
/// certain time for that. Segments stay small because disks are in memory.
const KEPT: [&str; 9] = [
    "tick",
    "election_ticks",
    "heartbeat_ticks",
    "snapshot_ticks",
    "unknown_after_ticks",
    "read_timeout_ticks",
    "catch_up_rounds",
    "catch_up_ticks",
    "segment_bytes",
];

/// Returns the default values of the other settings, by their names.
fn defaults() -> Map<String, Value> {
    let Ok(Value::Object(mut settings)) = serde_json::to_value(NodeSettings::default()) else {
        return Map::new();
    };
    settings.retain(|name, _| !KEPT.contains(&name.as_str()));
    settings
}

/// Changes one setting.
fn set(nodes: &mut NodeSettings, name: String, value: Value) {
    if let Ok(Value::Object(mut settings)) = serde_json::to_value(&*nodes) {
        settings.insert(name, value);
        if let Ok(changed) = serde_json::from_value(Value::Object(settings)) {
            *nodes = changed;
        }
    }
}
