//! Executes the actions of a plan: faults, their ends, and the work of operators.
//!
//! | file | |
//! |---|---|
//! | `target` | chooses the node that an action affects, when the action begins |
//! | `network`, `processes`, `disks`, `clocks` | faults, and how they end |
//! | `strangers` | messages from nodes that are not members, and messages that arrive much too late |
//! | `copies` | disks that are restored from a backup, or given to another node |
//! | `damage` | what a log with a flipped bit should be able to recover |
//! | `reach` | the nodes that are expected to make progress |
//! | `survivable` | prevents more failures than Raft can survive |
//! | `operators`, `op` | operators, who change the membership and transfer leadership |
//! | `departures` | nodes that do not come back |
//! | `groups` | groups that are created and removed |
//! | `upgrades` | graceful shutdowns, and restarts with a later version |
//!
//! A fault that lasts for a while is stored under the number of its action, together with what has to be undone at its
//! end. So several faults of the same kind can affect the same node at once: each ends at its own time, and the node
//! works normally again after the last of them.

mod admin;
mod admin_op;
mod clocks;
mod decommission;
mod disks;
mod fault_tolerance;
mod groups;
mod network;
mod processes;
mod reachability;
mod stray_messages;
mod target;
#[cfg(test)]
mod tests;
mod upgrades;

use std::{collections::BTreeMap, time::Duration};

use crate::{
    disk::SimulatedFileSystem,
    nodes::{NodeCluster, Step},
    plan::{Action, Planned},
    random::Random,
    trace::What,
    workload::Workload,
};
use quorate::NodeId;

pub(crate) use admin::Operators;
use network::Links;
use upgrades::Upgrade;

/// Everything that is going on at the moment.
#[derive(Default)]
pub(super) struct Actions {
    /// The faults that have not ended, by the number of the action that began them.
    faults: BTreeMap<usize, Fault>,
    upgrades: BTreeMap<usize, Upgrade>,
    /// The latest backup of each machine's disk.
    copies: BTreeMap<usize, SimulatedFileSystem>,
}

/// A fault that lasts for a while, with what has to be undone at its end. Machines are identified by their position in
/// the list of machines.
enum Fault {
    Cut(Links),
    /// The nodes that are cut off, with the links that were cut.
    Swizzle(Vec<(NodeId, Links)>),
    DegradeNetwork,
    HoldBack,
    Pause(usize),
    SlowDisk(usize),
    StallDisk(usize),
    FullDisk(usize),
    NoDescriptors(usize),
    SlowMachine(usize),
    /// The clock of this machine runs at this rate.
    ClockRate(usize, i32),
}

/// The step that ends an action.
const END: usize = 0;
/// The number that stands for operators in the event queue. Their work is not an action of the plan.
const OPERATORS: usize = usize::MAX;

/// Whether an action could be executed, and the reason if not.
type Done = Result<(), &'static str>;

impl<W: Workload> NodeCluster<W> {
    /// Begins the planned action with this number.
    pub(super) fn begin_action(&mut self, number: usize) -> Step {
        if self.now >= self.plan.fault_phase {
            return Ok(());
        }
        self.disturb();
        let Planned { group, action, .. } = self.plan.actions[number].clone();
        self.select_group(group);
        self.record(None, What::Action(format!("#{number} {action}")));
        if let Err(why) = self.execute(number, action) {
            self.record(None, What::Action(format!("#{number} is not done: {why}")));
        }
        Ok(())
    }

    fn execute(&mut self, number: usize, action: Action) -> Done {
        match action {
            Action::Isolate { target, direction, lasts } => self.isolate(number, target, direction, lasts),
            Action::Partition { side, lasts } => self.partition(number, &side, lasts),
            Action::Cut { from, to, lasts } => self.cut_link(number, from, to, lasts),
            Action::Swizzle { .. } => self.begin_swizzle(number),
            Action::DegradeNetwork { conditions, lasts } => self.degrade_network(number, conditions, lasts),
            Action::StrayMessage { from, to, claim, ahead } => {
                self.inject_stray_message(number, from, to, claim, ahead)
            }
            Action::HoldBack { target, lasts, late } => self.hold_back(number, target, lasts, late),
            Action::Crash { target, power, down } => self.crash_one(number, target, power, down),
            Action::CrashAll { down } => self.crash_all(number, down),
            Action::Pause { target, lasts } => self.pause(number, target, lasts),
            Action::Wipe { target, down } => self.wipe(number, target, down),
            Action::BackUp => self.back_up(number),
            Action::Restore { target, down } => self.restore(number, target, down),
            Action::CopyDisk { from, to, down } => self.copy_disk(number, from, to, down),
            Action::SwapDisks { nodes, down } => self.swap_disks(number, nodes, down),
            Action::SlowDisk { target, sync, lasts } => self.slow_disk(number, target, sync, lasts),
            Action::StallDisk { target, lasts } => self.stall_disk(number, target, lasts),
            Action::FillDisk { target, lasts } => self.fill_disk(number, target, lasts),
            Action::NoDescriptors { target, lasts } => self.withhold_descriptors(number, target, lasts),
            Action::SlowMachine { target, batch, lasts } => self.slow_machine(number, target, batch, lasts),
            Action::FailSync { target, down } => self.fail_sync(number, target, down),
            Action::FlipBit { target, choice, down } => self.flip_bit(number, target, choice, down),
            Action::ClockRate { target, rate, lasts } => self.set_clock_rate(number, target, rate, lasts),
            Action::ClockJump { target, by } => self.jump_clock(number, target, by),
            Action::ClockStop { target, lasts } => self.stop_clock(number, target, lasts),
            Action::Transfer { to, deaf } => self.request_transfer(number, to, deaf),
            Action::Campaign { target } => self.campaign(number, target),
            Action::AddVoter { node } => self.request_voter(node),
            Action::AddLearner { node } => self.request_learner(node),
            Action::Remove { target } => self.request_removal(number, target),
            Action::Replace { target, new } => self.request_replacement(number, target, new),
            Action::ChangeJointly { voters, learners, gone, transition } => {
                self.request_joint_change(&voters, &learners, &gone, transition)
            }
            Action::FailAfterChange { power, down } => {
                self.group.operators.fails_next = Some((power, down));
                Ok(())
            }
            Action::Upgrade { target } => self.begin_upgrade(number, target),
            Action::CreateGroup => self.create_group(number),
            Action::RemoveGroup => self.remove_group(number),
            Action::Server(_) => Err("there are no whole servers in this plan"),
        }
    }

    /// Continues an action with its next step, or ends it.
    pub(super) fn step_action(&mut self, number: usize, step: usize) -> Step {
        if number == OPERATORS {
            self.operators_turn();
            return Ok(());
        }
        self.disturb();
        if self.actions.upgrades.contains_key(&number) {
            self.step_upgrade(number);
        } else if step == END {
            self.end_fault(number);
        } else {
            self.step_swizzle(number, step);
        }
        Ok(())
    }

    /// Begins a fault that ends after the time `lasts`.
    fn begin_fault(&mut self, number: usize, fault: Fault, lasts: Duration) {
        self.actions.faults.insert(number, fault);
        self.plan_step(number, END, lasts);
    }

    /// Undoes the effects of a fault, if it has not ended already.
    fn end_fault(&mut self, number: usize) {
        let Some(fault) = self.actions.faults.remove(&number) else { return };
        self.record(None, What::Action(format!("#{number} ends")));
        match fault {
            Fault::Cut(links) => self.heal(&links),
            Fault::Swizzle(away) => away.iter().for_each(|(_, links)| self.heal(links)),
            Fault::DegradeNetwork => self.network.end_degradation(number),
            Fault::HoldBack => self.network.stop_holding_back(number),
            Fault::Pause(at) => self.resume(at),
            Fault::SlowDisk(at) => self.machines[at].slowness.retain(|(fault, _)| *fault != number),
            Fault::StallDisk(at) => self.machines[at].stalls -= 1,
            Fault::FullDisk(at) => self.free_disk(at),
            Fault::NoDescriptors(at) => self.give_descriptors(at),
            Fault::SlowMachine(at) => {
                self.machines[at].machine_slowness.retain(|(fault, _)| *fault != number);
            }
            Fault::ClockRate(at, _) => self.apply_clock_rate(at),
        }
    }

    /// Ends all faults, and lets the operators finish their work.
    pub(super) fn end_all_actions(&mut self) -> Step {
        while let Some(number) = self.actions.faults.keys().next().copied() {
            self.end_fault(number);
        }
        self.disturb();
        self.heal_disks();
        self.true_clocks();
        self.start_all();
        self.in_each_group(Self::forget_ops);
        Ok(())
    }

    /// Describes what operators still have to do, if there is anything.
    pub(super) fn unfinished_action(&self) -> Option<String> {
        if let Some(upgrade) = self.actions.upgrades.values().next() {
            return Some(format!("{} is being upgraded", self.group.nodes[upgrade.at].id));
        }
        self.unfinished_op()
    }

    /// Returns the random numbers of one action. They stay the same when other actions are removed from the plan.
    fn chance(&self, number: usize) -> Random {
        let at = self.plan.actions.get(number).map_or(self.now, |planned| planned.at);
        Random::new(
            self.plan.seed ^ u64::try_from(at.as_micros()).unwrap_or_default().rotate_left(32),
            "actions",
        )
    }
}
