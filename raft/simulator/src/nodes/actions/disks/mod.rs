//! Faults of disks: slow, full, broken and lost ones.

pub(crate) mod copies;
pub(crate) mod corruption;

use std::time::Duration;

use super::{Done, Fault};
use crate::{
    counts::Count,
    disk::{Fault as DiskFault, Operation, SimulatedFileSystem},
    nodes::{DIRECTORY, NodeCluster},
    plan::{PowerLoss, Target},
    workload::Workload,
};

impl<W: Workload> NodeCluster<W> {
    pub(super) fn slow_disk(
        &mut self,
        number: usize,
        target: Target,
        sync: Duration,
        lasts: Duration,
    ) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultSlowDisk);
        self.machines[at].slowness.push((number, sync));
        self.begin_fault(number, Fault::SlowDisk(at), lasts);
        Ok(())
    }

    pub(super) fn stall_disk(&mut self, number: usize, target: Target, lasts: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultStallDisk);
        self.machines[at].stalls += 1;
        self.begin_fault(number, Fault::StallDisk(at), lasts);
        Ok(())
    }

    pub(super) fn fill_disk(&mut self, number: usize, target: Target, lasts: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultFullDisk);
        let files = &self.machines[at].files;
        files.set_capacity(Some(files.used_bytes()));
        self.begin_fault(number, Fault::FullDisk(at), lasts);
        Ok(())
    }

    /// Removes one of the reasons why a disk is full. There is room again when none is left.
    pub(super) fn free_disk(&mut self, at: usize) {
        let fills = |fault: &Fault| matches!(fault, Fault::FullDisk(other) if *other == at);
        if !self.actions.faults.values().any(fills) {
            self.machines[at].files.set_capacity(None);
        }
    }

    pub(super) fn withhold_descriptors(&mut self, number: usize, target: Target, lasts: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultNoDescriptors);
        self.machines[at].files.withhold_descriptors(true);
        self.network.take_descriptors(self.group.nodes[at].id);
        self.begin_fault(number, Fault::NoDescriptors(at), lasts);
        Ok(())
    }

    /// Removes one of the reasons why a process gets no file descriptors.
    pub(super) fn give_descriptors(&mut self, at: usize) {
        self.network.give_descriptors(self.group.nodes[at].id);
        let withholds = |fault: &Fault| matches!(fault, Fault::NoDescriptors(other) if *other == at);
        if !self.actions.faults.values().any(withholds) {
            self.machines[at].files.withhold_descriptors(false);
        }
    }

    pub(super) fn fail_sync(&mut self, number: usize, target: Target, down: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultSync);
        let machine = &mut self.machines[at];
        machine.files.fail_next(Operation::SyncData, DiskFault::Broken);
        machine.down = Some(down);
        Ok(())
    }

    /// Ends all faults of disks. What they have lost stays lost.
    pub(super) fn heal_disks(&mut self) {
        for machine in &mut self.machines {
            machine.files.stop_failing();
            machine.down = None;
        }
    }

    pub(super) fn wipe(&mut self, number: usize, target: Target, down: Duration) -> Done {
        let at = self.find(number, target)?;
        self.check_survivable(&[at])?;
        self.counts.count(Count::FaultWipe);
        self.crash(at, PowerLoss::Whole);
        self.lose(at, None, down);
        Ok(())
    }

    /// Takes the disk from a node that is down, or gives it another node's log. The node is not trusted any more.
    pub(super) fn lose(&mut self, at: usize, files: Option<SimulatedFileSystem>, down: Duration) {
        self.lose_disk(at, files);
        // Without incarnations, the other nodes could not distinguish it from the node that it was, and it could vote
        // twice in a term. In that case, operators do not start it again.
        let is_retired = !self.plan.nodes.incarnations;
        self.plan_start(at, down);
        self.in_each_group(|cluster| {
            cluster.group.nodes[at].is_retired |= is_retired;
            cluster.wake_operators();
        });
    }

    pub(super) fn flip_bit(&mut self, number: usize, target: Target, choice: u64, down: Duration) -> Done {
        let at = self.find(number, target)?;
        self.check_survivable(&[at])?;
        if self.groups().count() > 1 {
            return Err("it is not known which groups can do without the bit");
        }
        self.crash(at, PowerLoss::Whole);
        // The flip is judged by the log that is on the disk now, so no later power failure may take anything from it.
        self.restore_power(at);
        self.plan_start(at, down);
        let files = self.machines[at].files.clone();
        let Some(spot) = corruption::choose(&files, choice) else { return Err("its disk is empty") };
        let before = files.fork(1);
        spot.flip(&files);
        match corruption::effect(&before, &files, DIRECTORY, self.plan.nodes.disk_options(0)) {
            corruption::Effect::Sound => {}
            corruption::Effect::Refused => {
                let id = self.group.nodes[at].id;
                self.group.checker.on_damaged(id);
                self.group.damaged = Some(at);
                self.wake_operators();
            }
            corruption::Effect::Forgetful => {
                spot.flip(&files);
                return Err("a log that ends early takes back what was promised");
            }
        }
        self.counts.count(Count::FaultBitFlip);
        Ok(())
    }
}
