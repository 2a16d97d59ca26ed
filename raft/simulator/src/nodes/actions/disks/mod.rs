//! Faults of disks: lost and corrupted ones.

pub(crate) mod copies;
pub(crate) mod corruption;

use std::time::Duration;

use super::Done;
use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    nodes::NodeCluster,
    plan::{PowerLoss, Target},
    workload::Workload,
};

impl<W: Workload> NodeCluster<W> {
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
        match corruption::effect(&before, &files, self.group.nodes[at].id, &self.plan.nodes) {
            corruption::Effect::Sound => {}
            corruption::Effect::Refused => {
                let id = self.group.nodes[at].id;
                self.group.checker.on_damaged(id);
                // A node that is lost already is replaced in any case.
                if !self.group.nodes[at].is_lost {
                    self.group.damaged = Some(at);
                }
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
