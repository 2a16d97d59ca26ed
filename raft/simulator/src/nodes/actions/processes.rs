//! Faults of processes: crashes and pauses.

use std::time::Duration;

use super::{Done, Fault};
use crate::{
    counts::Count,
    nodes::NodeCluster,
    plan::{PowerLoss, Target},
    trace::What,
    workload::Workload,
};

use quorate::internals::Control;

/// After a power failure of all machines, the nodes start within this time of each other.
const APART: Duration = Duration::from_millis(300);
/// After the faults have ended, nodes that are down are started within this time.
const SOON: Duration = Duration::from_millis(100);

impl<W: Workload> NodeCluster<W> {
    pub(super) fn crash_one(
        &mut self,
        number: usize,
        target: Target,
        power: PowerLoss,
        down: Duration,
    ) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(match power {
            PowerLoss::None => Count::FaultKill,
            PowerLoss::Whole => Count::FaultCrash,
        });
        self.crash(at, power);
        self.plan_start(at, down);
        Ok(())
    }

    pub(super) fn crash_all(&mut self, number: usize, down: Duration) -> Done {
        self.counts.count(Count::FaultCrashAll);
        let mut chance = self.chance(number);
        for at in 0..self.machines.len() {
            self.crash(at, PowerLoss::Whole);
            let later = chance.duration(Duration::ZERO, APART);
            self.plan_start(at, down + later);
        }
        Ok(())
    }

    pub(super) fn pause(&mut self, number: usize, target: Target, lasts: Duration) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultPause);
        self.machines[at].pauses += 1;
        let id = self.group.nodes[at].id;
        self.record(Some(id), What::Paused(true));
        self.begin_fault(number, Fault::Pause(at), lasts);
        Ok(())
    }

    /// Removes one of the reasons why a process is paused.
    pub(super) fn resume(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.pauses -= 1;
        if machine.pauses == 0 {
            let id = self.group.nodes[at].id;
            self.record(Some(id), What::Paused(false));
            self.in_each_group(|cluster| cluster.wake_soon(at));
        }
    }

    pub(super) fn slow_machine(
        &mut self,
        number: usize,
        target: Target,
        batch: Duration,
        lasts: Duration,
    ) -> Done {
        let at = self.find(number, target)?;
        self.counts.count(Count::FaultSlowMachine);
        self.machines[at].machine_slowness.push((number, batch));
        self.begin_fault(number, Fault::SlowMachine(at), lasts);
        Ok(())
    }

    pub(super) fn campaign(&mut self, number: usize, target: Target) -> Done {
        let at = self.find(number, target)?;
        if let Some(process) = &self.group.nodes[at].process {
            process.control(Control::Campaign);
            self.wake_soon(at);
        }
        Ok(())
    }

    /// Starts every node that is down, unless it is gone for good.
    pub(super) fn start_all(&mut self) {
        for at in 0..self.machines.len() {
            let is_usable = self.groups().any(|group| group.nodes[at].is_usable());
            if is_usable && !self.is_up(at) {
                let after = SOON * (1 + u32::try_from(at).unwrap_or_default()) / 4;
                self.plan_start(at, after);
            }
        }
    }
}
