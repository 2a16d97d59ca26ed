//! The actions that bare nodes have too. So a plan of any profile can run on whole servers.

use std::time::Duration;

use quorate::NodeId;

use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    nodes::machine_of,
    plan::{Action, AdminOp, Corruption, Direction, Plan, PowerLoss, Target, Via},
    servers::{Abort, ServerCluster, Step},
    trace::What,
    world::{ActiveFaults, Cluster, Fault, Injector, links_of},
};

/// The time after which a server starts with the later program.
const UPGRADE_TIME: Duration = Duration::from_millis(100);

impl ServerCluster {
    /// Executes the action of the plan that has this number.
    pub(in crate::servers) fn execute(&mut self, number: usize, group: usize, action: &Action) -> Step {
        let via = if self.chance(number).per_mille(500) { Via::Server } else { Via::Admin };
        let mut operate = |op| self.begin_operation(group, op, via, Duration::ZERO);
        match *action {
            Action::Server(ref action) => return self.execute_server_action(group, action),
            Action::Transfer { to: target, .. } | Action::Campaign { target } => {
                return operate(AdminOp::Transfer(target));
            }
            Action::Remove { target } | Action::Replace { target, .. } if group > 0 => {
                return operate(AdminOp::MoveReplica(target));
            }
            Action::AddVoter { .. } | Action::AddLearner { .. } if group == 0 => {
                return operate(AdminOp::Add);
            }
            Action::Remove { target } => return operate(AdminOp::Remove(target)),
            Action::Replace { target, .. } => return operate(AdminOp::Replace(target)),
            Action::ChangeJointly { ref gone, .. } => {
                return operate(
                    gone.first().map_or(AdminOp::Join, |old| AdminOp::Replace(Target::Node(*old))),
                );
            }
            Action::BackUp => return self.wanted().into_iter().try_for_each(|at| self.copy_directory(at)),
            Action::FlipBit { target, choice, down } => {
                let (targets, crash) = (vec![target], Some(PowerLoss::Whole));
                return self
                    .corrupt(group, &Corruption::Scattered { targets, places: 1, choice, crash, down });
            }
            Action::Wipe { target, down } => {
                let at = self.resolve(group, target)?;
                self.empty_directory(at, down)?;
            }
            Action::Restore { target, down } => {
                let at = self.resolve(group, target)?;
                self.restore_directory(at, down)?;
            }
            Action::Upgrade { target } => {
                let at = self.resolve(group, target)?;
                self.hosts[at].options.is_latest = true;
                self.stop(at, UPGRADE_TIME);
                self.context.count(Count::Upgrades);
            }
            _ => Injector(self).begin(number, action).map_err(Abort::Skipped)?,
        }
        self.network.is_unreliable = true;
        self.disturb();
        Ok(())
    }

    /// Begins a fault that is a part of another action.
    pub(super) fn add_fault(&mut self, fault: &Fault, lasts: Duration) {
        self.next_fault += 1;
        let number = self.next_fault;
        Injector(self).begin_fault(number, fault, lasts);
    }

    /// Cuts a server off from the other servers. Clients can still reach it.
    pub(super) fn isolate(&mut self, at: usize, lasts: Duration) {
        let ids = self.ids();
        self.add_fault(&Fault::Cut(links_of(&ids, ids[at], Direction::Both)), lasts);
    }

    /// Continues or ends the faults whose time has come.
    pub(in crate::servers) fn tick_faults(&mut self) {
        while let Some((_, (number, step))) = self.fault_steps.take(self.now()) {
            Injector(self).step(number, step);
        }
    }

    /// Makes the disk, the clock and the process of a machine match the active faults.
    pub(in crate::servers) fn update_machine(&self, at: usize) {
        let (plan, faults, host) = (&self.context.plan, &self.faults, &self.hosts[at]);
        let slow = faults.sync_time(at).unwrap_or_default();
        host.machine.set_sync_time(plan.disks.sync_min.max(slow), plan.disks.sync_max.max(slow));
        host.machine.stall_disk(faults.contains(&Fault::StallDisk(at)));
        let usual = plan.clock_rates.get(at).filter(|_| self.network.is_unreliable).copied();
        host.machine.set_clock_rate(faults.clock_rate(at).or(usual).unwrap_or_default());
        self.context
            .lock()
            .apply_times
            .insert(host.machine.host(), faults.apply_time(at).unwrap_or_default());
        match &host.running {
            Some(running) if faults.contains(&Fault::Pause(at)) => running.process.pause(),
            Some(running) => running.process.resume(),
            None => {}
        }
    }
}

impl Cluster for ServerCluster {
    fn plan(&self) -> &Plan {
        &self.context.plan
    }

    fn faults(&mut self) -> &mut ActiveFaults {
        &mut self.faults
    }

    fn ids(&self) -> Vec<NodeId> {
        (1..=self.hosts.len() as u64).map(NodeId).collect()
    }

    fn target(&mut self, number: usize, target: Target) -> Result<usize, &'static str> {
        let target = if let Target::Node(node) = target { Target::Node(machine_of(node)) } else { target };
        self.resolve(self.context.plan.actions[number].group, target).map_err(|_| "there is no such server")
    }

    fn disk(&self, at: usize) -> SimulatedFileSystem {
        self.hosts[at].machine.disk()
    }

    fn count(&mut self, count: Count) {
        self.context.count(count);
    }

    fn note(&mut self, machine: Option<NodeId>, what: What) {
        let what = match machine {
            Some(machine) => What::Action(format!("m{}: {what}", machine.0)),
            None => what,
        };
        self.context.record(None, what);
    }

    fn schedule(&mut self, number: usize, step: usize, after: Duration) {
        self.fault_steps.add(self.now() + after, (number, step));
    }

    fn restart(&mut self, at: usize, power: PowerLoss, down: Duration) {
        self.crash(at, power, down);
    }

    fn expect_exit(&mut self, at: usize, down: Duration) {
        self.hosts[at].downtime = Some(down);
    }

    fn jump_clock(&mut self, at: usize, by: Duration) {
        self.hosts[at].machine.jump_clock(by);
    }

    fn on_fault(&mut self, _number: usize, fault: &Fault, has_begun: bool) {
        match *fault {
            Fault::FullDisk(at) | Fault::NoDescriptors(at) => {
                self.hosts[at].disk_history.was_exhausted |= has_begun;
            }
            Fault::StallDisk(at) => {
                self.hosts[at].disk_history.has_stalled |= has_begun;
                self.update_machine(at);
            }
            Fault::Pause(at)
            | Fault::SlowDisk(at, _)
            | Fault::SlowStateMachine(at, _)
            | Fault::ClockRate(at, _) => self.update_machine(at),
            _ => self.update_links(),
        }
    }
}
