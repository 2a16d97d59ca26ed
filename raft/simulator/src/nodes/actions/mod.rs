//! Executes the actions of a plan: faults, their ends, and the work of operators.
//!
//! | file | |
//! |---|---|
//! | `target` | chooses the node that an action affects, when the action begins |
//! | `faults` | the effects of the faults that [`Injector`] begins and ends |
//! | `disks` | disks that are lost, corrupted, restored from a backup, or given to another node |
//! | `stray_messages` | messages from nodes that are not members |
//! | `reachability` | the nodes that are expected to make progress |
//! | `fault_tolerance` | prevents more failures than Raft can survive |
//! | `admin`, `admin_op` | operators, who change the membership and transfer leadership |
//! | `decommission` | nodes that do not come back |
//! | `groups` | groups that are created and removed |
//! | `upgrades` | graceful shutdowns, and restarts with a later version |

mod admin;
mod admin_op;
mod decommission;
mod disks;
mod fault_tolerance;
mod faults;
mod groups;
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
    plan::{Action, Planned, Target},
    trace::What,
    workload::Workload,
    world::{Done, Injector},
};
use quorate::internals::Control;

pub(crate) use admin::Operators;
use upgrades::Upgrade;

/// Everything that is going on at the moment.
#[derive(Default)]
pub(super) struct Actions {
    upgrades: BTreeMap<usize, Upgrade>,
    /// The latest backup of each machine's disk.
    copies: BTreeMap<usize, SimulatedFileSystem>,
}

/// After the faults have ended, nodes that are down are started within this time.
const RESTART_MAX: Duration = Duration::from_millis(100);
/// The number that stands for operators in the event queue. Their work is not an action of the plan.
const OPERATORS: usize = usize::MAX;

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

    #[expect(clippy::wildcard_enum_match_arm, reason = "the injector has all other actions")]
    fn execute(&mut self, number: usize, action: Action) -> Done {
        match action {
            Action::StrayMessage { from, to, claim, ahead } => {
                self.inject_stray_message(number, from, to, claim, ahead)
            }
            Action::Wipe { target, down } => self.wipe(number, target, down),
            Action::BackUp => self.back_up(number),
            Action::Restore { target, down } => self.restore(number, target, down),
            Action::CopyDisk { from, to, down } => self.copy_disk(number, from, to, down),
            Action::SwapDisks { nodes, down } => self.swap_disks(number, nodes, down),
            Action::FlipBit { target, choice, down } => self.flip_bit(number, target, choice, down),
            Action::Transfer { to, inbound_cut } => self.request_transfer(number, to, inbound_cut),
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
            _ => Injector(self).begin(number, &action),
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
        } else {
            Injector(self).step(number, step);
        }
        Ok(())
    }

    fn campaign(&mut self, number: usize, target: Target) -> Done {
        let at = self.find(number, target)?;
        if let Some(process) = &self.group.nodes[at].process {
            process.control(Control::Campaign);
            self.wake_soon(at);
        }
        Ok(())
    }

    /// Ends all faults, and lets the operators finish their work.
    pub(super) fn end_all_actions(&mut self) -> Step {
        Injector(self).end_all();
        self.disturb();
        self.heal_disks();
        (0..self.machines.len()).for_each(|at| self.set_clock_rate(at, 0));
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

    /// Starts every node that is down, unless it is gone for good.
    fn start_all(&mut self) {
        for at in 0..self.machines.len() {
            let is_usable = self.groups().any(|group| group.nodes[at].is_usable());
            if is_usable && !self.is_up(at) {
                self.plan_start(at, RESTART_MAX * (1 + u32::try_from(at).unwrap_or_default()) / 4);
            }
        }
    }
}
