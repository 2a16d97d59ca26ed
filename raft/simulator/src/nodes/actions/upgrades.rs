//! Upgrades: a node shuts down gracefully, and restarts with a later version.

use std::time::Duration;

use crate::{
    counts::Count,
    nodes::NodeCluster,
    plan::{PowerLoss, Target},
    workload::Workload,
    world::{Cluster as _, Done, END},
};

use quorate::internals::Control;

/// How many ticks a node has for its shutdown. After that, it is killed.
const TICKS_MAX: u32 = 50;
/// The longest time until the later version starts.
const DOWN: Duration = Duration::from_millis(200);

/// A node that will restart with a later version.
pub(super) struct Upgrade {
    pub(super) at: usize,
    /// For how many ticks the node has been shutting down.
    ticks: u32,
}

impl<W: Workload> NodeCluster<W> {
    pub(super) fn begin_upgrade(&mut self, number: usize, target: Target) -> Done {
        let at = self.find(number, target)?;
        if self.actions.upgrades.values().any(|upgrade| upgrade.at == at) || self.group.nodes[at].is_lost {
            return Err("it is being upgraded, or lost");
        }
        self.in_each_group(|cluster| {
            if let Some(process) = &cluster.group.nodes[at].process {
                process.control(Control::TransferAndStop);
                cluster.wake_soon(at);
            }
        });
        self.actions.upgrades.insert(number, Upgrade { at, ticks: 0 });
        self.plan_step(number, END, self.plan.nodes.tick);
        Ok(())
    }

    /// Stops the node if it is ready, or if its time is over.
    pub(super) fn step_upgrade(&mut self, number: usize) {
        let Some(upgrade) = self.actions.upgrades.get_mut(&number) else { return };
        upgrade.ticks += 1;
        let (at, is_late) = (upgrade.at, upgrade.ticks >= TICKS_MAX);
        if is_late {
            self.crash(at, PowerLoss::None);
        } else if self.is_up(at) {
            self.plan_step(number, END, self.plan.nodes.tick);
            return;
        }
        self.actions.upgrades.remove(&number);
        self.counts.count(Count::Upgrades);
        self.machines[at].is_later_version = true;
        let after = self.chance(number).duration(Duration::ZERO, DOWN);
        self.plan_start(at, after);
    }
}
