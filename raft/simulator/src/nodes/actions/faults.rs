//! The effects that the [faults](crate::world::Fault) have on bare nodes.

use std::time::Duration;

use quorate::NodeId;

use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    nodes::NodeCluster,
    plan::{Plan, PowerLoss, Target},
    trace::What,
    workload::Workload,
    world::{ActiveFaults, Cluster, Fault},
};

impl<W: Workload> Cluster for NodeCluster<W> {
    fn plan(&self) -> &Plan {
        &self.plan
    }

    fn faults(&mut self) -> &mut ActiveFaults {
        &mut self.faults
    }

    fn ids(&self) -> Vec<NodeId> {
        self.group.nodes.iter().map(|node| node.id).collect()
    }

    fn target(&mut self, number: usize, target: Target) -> Result<usize, &'static str> {
        self.find(number, target)
    }

    fn disk(&self, at: usize) -> SimulatedFileSystem {
        self.machines[at].files.clone()
    }

    fn count(&mut self, count: Count) {
        self.counts.count(count);
    }

    fn note(&mut self, node: Option<NodeId>, what: What) {
        self.record(node, what);
    }

    fn schedule(&mut self, number: usize, step: usize, after: Duration) {
        self.plan_step(number, step, after);
    }

    fn restart(&mut self, at: usize, power: PowerLoss, down: Duration) {
        self.crash(at, power);
        self.plan_start(at, down);
    }

    fn expect_exit(&mut self, at: usize, down: Duration) {
        self.machines[at].down = Some(down);
    }

    fn jump_clock(&mut self, at: usize, by: Duration) {
        self.machines[at].clock.jump(by);
        // After the jump, the next tick may be due at once.
        self.in_each_group(|cluster| cluster.wake_soon(at));
    }

    fn on_fault(&mut self, number: usize, fault: &Fault, has_begun: bool) {
        let (network, nodes) = (&mut self.network, &self.group.nodes);
        match (fault, has_begun) {
            (Fault::Cut(links), true) => links.iter().for_each(|(from, to)| network.cut(*from, *to)),
            (Fault::Firewall(links), true) => {
                links.iter().for_each(|(from, to)| network.cut(*from, *to));
                links.iter().for_each(|(from, to)| self.plan_down_report(*from, *to));
            }
            (Fault::Cut(links) | Fault::Firewall(links), false) => {
                links.iter().for_each(|(from, to)| network.heal(*from, *to));
            }
            (Fault::Swizzle(away), _) => {
                away.iter().flat_map(|(_, links)| links).for_each(|(from, to)| network.heal(*from, *to));
            }
            (Fault::DegradeNetwork(conditions), true) => network.degrade_network(number, conditions.clone()),
            (Fault::DegradeNetwork(_), false) => network.end_degradation(number),
            (Fault::HoldBack(at, late), true) => network.hold_back(number, nodes[*at].id, *late),
            (Fault::HoldBack(..), false) => network.stop_holding_back(number),
            (Fault::NoDescriptors(at), true) => network.take_descriptors(nodes[*at].id),
            (Fault::NoDescriptors(at), false) => network.give_descriptors(nodes[*at].id),
            (Fault::Pause(at), _) if has_begun || !self.faults.contains(fault) => {
                self.set_paused(*at, has_begun);
            }
            (Fault::ClockRate(at, _), _) => {
                let usual = self.plan.clock_rates.get(*at).copied().unwrap_or_default();
                self.set_clock_rate(*at, self.faults.clock_rate(*at).unwrap_or(usual));
            }
            // The jobs of disks and state machines look at the active faults themselves.
            _ => {}
        }
    }
}

impl<W: Workload> NodeCluster<W> {
    fn set_paused(&mut self, at: usize, is_paused: bool) {
        self.machines[at].is_paused = is_paused;
        self.record(Some(self.group.nodes[at].id), What::Paused(is_paused));
        if !is_paused {
            self.in_each_group(|cluster| cluster.wake_soon(at));
        }
    }

    pub(super) fn set_clock_rate(&mut self, at: usize, rate: i32) {
        self.machines[at].clock.set_rate(self.now, rate);
        // With another rate, the next tick is due at another time.
        self.in_each_group(|cluster| cluster.wake_soon(at));
    }
}
