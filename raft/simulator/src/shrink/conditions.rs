//! Simplifies the environment toward a reliable network, constant disk latency and default settings.

use serde_json::{Map, Value};

use super::Search;
use crate::plan::{NetworkConditions, NodeSettings, Plan};

impl Search<'_> {
    /// Tries a fault-free plan with default settings. Most state machine bugs reproduce without faults, and
    /// all later runs are then short.
    pub(super) fn drop_all_faults(&mut self) {
        self.keeps(|plan| {
            plan.actions.clear();
            plan.spares = 0;
            plan.network = NetworkConditions::fair();
            plan.clients.lost = 0;
            reset_node_settings(plan);
        });
    }

    /// Resets every setting that the violation does not depend on.
    pub(super) fn simplify_conditions(&mut self) {
        self.simplify_network();
        self.keeps(|plan| plan.secrets = false);
        self.keeps(|plan| plan.watch_loop = false);
        self.keeps(|plan| plan.processors = crate::plan::default_processors());
        self.keeps(|plan| plan.disks.sync_max = plan.disks.sync_min);
        self.keeps(|plan| plan.on_disk = false);
        self.keeps(|plan| plan.keeps_guard = false);
        self.keeps(|plan| plan.clients.lost = 0);
        self.keeps(reset_node_settings);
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
            plan.network.delay_min = delay_min;
            plan.network.delay_max = delay_max;
        };
        let simpler: [fn(&mut Plan); 5] = [
            fair,
            |plan| plan.network.bandwidth = None,
            |plan| plan.network.lost = 0,
            |plan| plan.network.doubled = 0,
            |plan| plan.network.overtaken = 0,
        ];
        for change in simpler {
            self.keeps(change);
        }
    }
}

/// The node settings that are never reset. The timing settings depend on each other, and segments must stay
/// small because simulated disks are in memory.
const KEPT: [&str; 4] = ["tick", "election_ticks", "heartbeat_ticks", "segment_bytes"];

fn reset_node_settings(plan: &mut Plan) {
    for (name, value) in defaults() {
        set(&mut plan.nodes, name, value);
    }
}

/// Returns the default value of each node setting that is not in [`KEPT`], keyed by name.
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
