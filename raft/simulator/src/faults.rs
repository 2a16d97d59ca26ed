//! Chooses which kinds of faults a plan may contain.

use super::plan::{Action, MachineFault, NetworkConditions, Plan, ServerAction};

/// The kinds of faults that may happen to a cluster. By default, all of them may happen:
///
/// ```
/// # use quorate_simulator::Faults;
/// let only_disks = Faults { disks: true, ..Faults::none() };
/// let all_but_clocks = Faults { clocks: false, ..Faults::all() };
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Faults {
    /// Messages are lost, duplicated, delayed, reordered or corrupted, or come from nodes that are not members. Links
    /// are cut.
    pub network: bool,
    /// Processes are killed, lose power, are paused, get no file descriptors, have slow state machines, and are
    /// upgraded.
    pub processes: bool,
    /// Disks are slow, full or lost, fail, are corrupted, are swapped, and are restored from an old backup.
    pub disks: bool,
    /// Clocks run too fast or too slowly, jump, and stop.
    pub clocks: bool,
    /// Operators change the membership and transfer leadership, at inconvenient times.
    pub operators: bool,
}

impl Faults {
    /// Returns all kinds of faults.
    #[must_use]
    pub const fn all() -> Self {
        Self { network: true, processes: true, disks: true, clocks: true, operators: true }
    }

    /// Returns no faults.
    #[must_use]
    pub const fn none() -> Self {
        Self { network: false, processes: false, disks: false, clocks: false, operators: false }
    }

    /// Removes the faults that are not allowed from a plan.
    pub(super) fn restrict(self, plan: &mut Plan) {
        plan.actions.retain(|planned| self.has(&planned.action));
        if !self.network {
            let NetworkConditions { delay_min, delay_max, .. } = plan.network;
            plan.network = NetworkConditions { delay_min, delay_max, ..NetworkConditions::fair() };
        }
        if !self.clocks {
            plan.clock_rates.clear();
        }
    }

    const fn has(self, action: &Action) -> bool {
        match action {
            Action::Isolate { .. }
            | Action::Partition { .. }
            | Action::Cut { .. }
            | Action::Firewall { .. }
            | Action::Swizzle { .. }
            | Action::DegradeNetwork { .. }
            | Action::StrayMessage { .. }
            | Action::HoldBack { .. } => self.network,
            Action::Crash { .. }
            | Action::CrashAll { .. }
            | Action::Pause { .. }
            | Action::NoDescriptors { .. }
            | Action::SlowMachine { .. }
            | Action::Upgrade { .. } => self.processes,
            Action::Wipe { .. }
            | Action::BackUp
            | Action::Restore { .. }
            | Action::CopyDisk { .. }
            | Action::SwapDisks { .. }
            | Action::SlowDisk { .. }
            | Action::StallDisk { .. }
            | Action::FillDisk { .. }
            | Action::FailSync { .. }
            | Action::FlipBit { .. } => self.disks,
            Action::ClockRate { .. } | Action::ClockJump { .. } | Action::ClockStop { .. } => self.clocks,
            Action::Transfer { inbound_cut, .. } => self.operators && (self.network || inbound_cut.is_zero()),
            Action::Campaign { .. }
            | Action::AddVoter { .. }
            | Action::AddLearner { .. }
            | Action::Remove { .. }
            | Action::Replace { .. }
            | Action::ChangeJointly { .. }
            | Action::FailAfterChange { .. }
            | Action::CreateGroup
            | Action::RemoveGroup => self.operators,
            Action::Server(ServerAction::Machine { fault, .. }) => self.has_machine_fault(*fault),
            Action::Server(
                ServerAction::Admin { .. } | ServerAction::Migrate { .. } | ServerAction::Idle { .. },
            ) => self.operators,
            Action::Server(
                ServerAction::Outage { .. }
                | ServerAction::FailJoin { .. }
                | ServerAction::Renumber { .. }
                | ServerAction::CancelReplace { .. },
            ) => self.operators && self.processes,
            Action::Server(ServerAction::Disaster { .. } | ServerAction::RestoreBackup { .. }) => self.disks,
            Action::Server(
                ServerAction::RestartClients
                | ServerAction::SlowQuery { .. }
                | ServerAction::Overload { .. }
                | ServerAction::KillAllUnderLoad { .. },
            ) => self.processes,
            Action::Server(
                ServerAction::Diverge { .. } | ServerAction::Rebuild { .. } | ServerAction::Panic { .. },
            ) => self.operators && self.processes,
            Action::Server(ServerAction::CheckHealth { .. }) => self.network && self.processes && self.disks,
            Action::Server(ServerAction::LargeCommand | ServerAction::GreedyClient) => {
                self.network && self.operators
            }
            Action::Server(ServerAction::Corrupt(_)) => self.disks && self.processes,
            Action::Server(ServerAction::Quiet { .. }) => self.network && self.processes,
        }
    }

    const fn has_machine_fault(self, fault: MachineFault) -> bool {
        match fault {
            MachineFault::Unreachable | MachineFault::SlowLinks | MachineFault::ForeignServer => self.network,
            MachineFault::Stop | MachineFault::BlockLog => self.processes,
            MachineFault::CrashInWrite(_)
            | MachineFault::DamageDirectory { .. }
            | MachineFault::DeleteDirectory
            | MachineFault::CopyDirectory => self.disks,
            MachineFault::OmitInitialMember(_) | MachineFault::Install { .. } | MachineFault::Move { .. } => {
                self.operators
            }
        }
    }
}

impl Default for Faults {
    fn default() -> Self {
        Self::all()
    }
}
