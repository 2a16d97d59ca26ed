//! Finds the nodes that are expected to make progress.

use crate::world::Fault;
use crate::{
    checker::Reachability,
    nodes::{NodeCluster, Process},
    workload::Workload,
};

/// How much slower than true time a clock may run, in millionths.
const SLOWEST: i32 = -500_000;

impl<W: Workload> NodeCluster<W> {
    /// Returns the nodes that are running, are not affected by faults, and can reach each other. Returns `None` if this
    /// is not clear. Then nothing is expected of the cluster.
    ///
    /// It is clear if the running nodes form parts, such that all nodes in one part can reach each other, and none in
    /// other parts. If a node can reach only some of the others, it may make one leader after another step down. The
    /// same is true of a slow node, and of one that does not know that it was removed.
    pub(crate) fn reach(&self) -> Option<Reachability> {
        if self.network.is_degraded() {
            return None;
        }
        // If a lost node gets its own disk back in a second swap, it may be elected. Then the others do not lead.
        if self.leader().is_some_and(|at| self.group.nodes[at].is_lost) {
            return None;
        }
        let voters = |group: &Vec<usize>| group.iter().filter(|at| self.is_voter(**at)).count();
        let group = self.parts()?.into_iter().max_by_key(voters)?;
        if !group.iter().all(|at| self.is_healthy(*at)) {
            return None;
        }
        let rates = || group.iter().map(|at| self.machines[*at].clock.rate());
        let (slowest, fastest) = (rates().min()?, rates().max()?);
        if !self.outlast_heartbeats(slowest, fastest) {
            return None;
        }
        let is_intact = |at: &usize| {
            let node = &self.group.nodes[*at];
            !node.is_lost && !self.group.checker.has_forgotten(node.id)
        };
        let (able, others): (Vec<usize>, Vec<usize>) = group.iter().copied().partition(is_intact);
        let ids = |nodes: Vec<usize>| nodes.into_iter().map(|at| self.group.nodes[at].id);
        let restored = ids(others).filter(|id| self.group.checker.has_forgotten(*id)).collect();
        Some(Reachability { able: ids(able).collect(), restored, slowest })
    }

    /// Divides the running nodes into parts, such that all nodes in one part can reach each other, and none in other
    /// parts. Returns `None` if that is impossible.
    fn parts(&self) -> Option<Vec<Vec<usize>>> {
        let running: Vec<usize> = (0..self.group.nodes.len()).filter(|at| self.runs(*at)).collect();
        let carries = |from: usize, to: usize| {
            from == to || self.network.carries(self.group.nodes[from].id, self.group.nodes[to].id)
        };
        let mut groups = Vec::new();
        let mut left = running.clone();
        while let Some(first) = left.first().copied() {
            let (group, others): (Vec<_>, Vec<_>) =
                left.iter().copied().partition(|other| carries(first, *other));
            let is_whole = group.iter().all(|member| {
                running.iter().all(|other| {
                    let is_inside = group.contains(other);
                    carries(*member, *other) == is_inside && carries(*other, *member) == is_inside
                })
            });
            if !is_whole {
                return None;
            }
            groups.push(group);
            left = others;
        }
        Some(groups)
    }

    /// Returns whether the node is a voter according to its own membership.
    fn is_voter(&self, at: usize) -> bool {
        let node = &self.group.nodes[at];
        node.process
            .as_ref()
            .and_then(Process::driver)
            .is_some_and(|driver| driver.raw().membership().voters.contains(node.id))
    }

    /// Returns whether no fault affects this node, and it does not disturb the others.
    fn is_healthy(&self, at: usize) -> bool {
        let node = &self.group.nodes[at];
        let is_upgrading = self.actions.upgrades.values().any(|upgrade| upgrade.at == at);
        let was_removed = self.is_voter(at) && !self.group.checker.is_member(node.id);
        let is_slow = self.faults.contains(&Fault::StallDisk(at))
            || self.faults.sync_time(at).or(self.faults.apply_time(at)).is_some();
        !is_slow && !self.faults.lacks_resources(at) && !is_upgrading && !was_removed
    }

    /// Returns whether a leader with the slowest clock sends heartbeats often enough for a follower with the fastest
    /// clock.
    fn outlast_heartbeats(&self, slowest: i32, fastest: i32) -> bool {
        let nodes = &self.plan.nodes;
        let million = 1_000_000;
        let heartbeats = i64::from(nodes.heartbeat_ticks) * 3 * (million + i64::from(fastest));
        slowest >= SLOWEST && heartbeats <= i64::from(nodes.election_ticks) * (million + i64::from(slowest))
    }
}
