//! Restores disks from backups, and gives them to other nodes.

use std::time::Duration;

use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    nodes::NodeCluster,
    nodes::actions::Done,
    plan::{PowerLoss, Target},
    workload::Workload,
    world::Cluster as _,
};
use quorate::NodeId;

impl<W: Workload> NodeCluster<W> {
    /// Makes a backup of every disk.
    pub(crate) fn back_up(&mut self, number: usize) -> Done {
        let seed = self.chance(number).number();
        for at in
            (0..self.group.nodes.len()).filter(|at| self.group.checker.has_written(self.group.nodes[*at].id))
        {
            let copy = self.copy_of(at, seed.wrapping_add(at as u64));
            self.actions.copies.insert(at, copy);
        }
        Ok(())
    }

    /// Returns a copy of a disk as a power failure at this moment would leave it.
    fn copy_of(&self, at: usize, seed: u64) -> SimulatedFileSystem {
        let copy = self.machines[at].files.fork(seed);
        copy.stop_failing();
        copy.set_capacity(None);
        copy.restart();
        copy
    }

    pub(crate) fn restore(&mut self, number: usize, target: Target, down: Duration) -> Done {
        let at = self.find(number, target)?;
        let Some(copy) = self.actions.copies.get(&at) else { return Err("there is no copy of its disk") };
        let files = copy.fork(self.chance(number).number());
        self.check_survivable(&[at])?;
        self.counts.count(Count::FaultRestore);
        self.crash(at, PowerLoss::Whole);
        self.restore_disk(at, files);
        self.plan_start(at, down);
        Ok(())
    }

    pub(crate) fn copy_disk(&mut self, number: usize, from: Target, to: Target, down: Duration) -> Done {
        let (from, to) = (self.find(number, from)?, self.find(number, to)?);
        if from == to {
            return Err("it is the same node");
        }
        self.check_survivable(&[to])?;
        self.counts.count(Count::FaultCopiedDisk);
        let files = self.copy_of(from, self.chance(number).number());
        self.crash(to, PowerLoss::Whole);
        self.lose(to, Some(files), down);
        Ok(())
    }

    pub(crate) fn swap_disks(&mut self, number: usize, nodes: [NodeId; 2], down: Duration) -> Done {
        let [one, other] = nodes.map(|id| self.find(number, Target::Node(id)));
        let (one, other) = (one?, other?);
        if one == other {
            return Err("it is the same node");
        }
        self.check_survivable(&[one, other])?;
        self.counts.count(Count::FaultSwappedDisks);
        [one, other].into_iter().for_each(|at| self.crash(at, PowerLoss::Whole));
        let seed = self.chance(number).number();
        let files = [self.copy_of(other, seed), self.copy_of(one, seed.wrapping_add(1))];
        for (at, files) in [one, other].into_iter().zip(files) {
            self.lose(at, Some(files), down);
        }
        Ok(())
    }
}
