//! Chooses which kinds of faults a plan may contain.

use super::plan::{Action, Fault, NetworkConditions, Plan};

/// The fault categories to inject into a cluster. All are enabled by default:
///
/// ```
/// # use quorate_simulator::Faults;
/// let only_disks = Faults { disks: true, ..Faults::none() };
/// let all_but_clocks = Faults { clocks: false, ..Faults::all() };
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Faults {
    /// Slow links, partitions, broken connections, and servers from other clusters at known addresses.
    pub network: bool,
    /// Process kills, power failures, pauses, file descriptor exhaustion, slow state machines, and upgrades.
    pub processes: bool,
    /// Slow, full, lost, failing or corrupt disks, and restores from a stale backup.
    pub disks: bool,
    /// Clock drift, clock jumps, and stopped clocks.
    pub clocks: bool,
    /// Membership changes and leadership transfers at inconvenient times.
    pub operators: bool,
}

impl Faults {
    /// Enables all fault categories.
    #[must_use]
    pub const fn all() -> Self {
        Self { network: true, processes: true, disks: true, clocks: true, operators: true }
    }

    /// Disables all fault categories.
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
            plan.clients.lost = 0;
        }
    }

    const fn has(self, action: &Action) -> bool {
        match action {
            Action::Fault { fault, .. } | Action::SustainedFault { fault, .. } => self.has_fault(*fault),
            Action::Admin { .. } | Action::Migrate { .. } | Action::Idle { .. } => self.operators,
            Action::Outage { .. }
            | Action::FailJoin { .. }
            | Action::Renumber { .. }
            | Action::CancelReplace { .. }
            | Action::Diverge { .. }
            | Action::Rebuild { .. }
            | Action::Panic { .. } => self.operators && self.processes,
            Action::LoseJoiner { delay, end, .. } => {
                self.operators && self.processes && self.has_fault(*delay) && self.has_fault(*end)
            }
            Action::Disaster { .. } | Action::RestoreBackup { .. } => self.disks,
            Action::RestartClients
            | Action::SlowQuery { .. }
            | Action::Overload { .. }
            | Action::KillAllUnderLoad { .. } => self.processes,
            Action::CheckHealth { .. } => self.network && self.processes && self.disks,
            Action::LargeCommand | Action::GreedyClient => self.network && self.operators,
            Action::Corrupt(_) | Action::SlowDisks { .. } => self.disks && self.processes,
            Action::Quiet { .. } | Action::CatchUp | Action::Pipeline(_) => self.network && self.processes,
            Action::Congest(_) => self.network,
        }
    }

    const fn has_fault(self, fault: Fault) -> bool {
        match fault {
            Fault::Isolate(_)
            | Fault::Unreachable
            | Fault::Partition(_)
            | Fault::Cut(_)
            | Fault::Firewall(_)
            | Fault::SlowLinks
            | Fault::SlowClientLinks
            | Fault::Congestion(_)
            | Fault::DegradeNetwork(_)
            | Fault::ForeignServer => self.network,
            Fault::Crash(_)
            | Fault::CrashAll
            | Fault::Stop
            | Fault::Pause
            | Fault::NoDescriptors
            | Fault::SlowStateMachine(_)
            | Fault::BlockLog
            | Fault::Install { .. } => self.processes,
            Fault::CrashInWrite(_)
            | Fault::SlowDisk(_)
            | Fault::StallDisk
            | Fault::FullDisk
            | Fault::FailSync
            | Fault::EmptyDirectory
            | Fault::CorruptDirectory { .. }
            | Fault::DeleteDirectory
            | Fault::CopyDirectory
            | Fault::RestoreDirectory => self.disks,
            Fault::ClockRate(_) | Fault::ClockJump => self.clocks,
            Fault::OmitInitialMember(_) | Fault::Move { .. } => self.operators,
        }
    }
}

impl Default for Faults {
    fn default() -> Self {
        Self::all()
    }
}
