//! Chooses which kinds of faults a plan may contain.

use std::collections::BTreeSet;

use super::{Action, Fault, NetworkConditions, Plan};

/// The maximum clock drift, in parts per million, that the lease safety margin in the user guide tolerates.
const DRIFT_MAX: i32 = 500;

/// The fault categories to inject into a cluster. By default, all categories are enabled, but are limited to
/// faults under which the guarantees in `docs/guide/guarantees.md` hold:
///
/// ```
/// # use quorate_simulator::Faults;
/// let only_disks = Faults { disks: true, ..Faults::none() };
/// let all_but_clocks = Faults { clocks: false, ..Faults::default() };
/// let beyond_the_guarantees = Faults { broken_assumptions: true, ..Faults::default() };
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Faults {
    /// Slow links, partitions, broken connections, and servers from other clusters taking over known
    /// addresses.
    pub network: bool,
    /// Process kills, power failures, pauses, file descriptor exhaustion, slow state machines, and upgrades.
    pub processes: bool,
    /// Slow, full, lost, failing or corrupt disks.
    pub disks: bool,
    /// Clock drift of up to 0.05%.
    pub clocks: bool,
    /// Membership changes and leadership transfers at inconvenient times.
    pub operators: bool,
    /// Whether the enabled categories also include faults that break an assumption behind the guarantees.
    /// Correct code may fail under such faults, and the report then names the broken assumption. Default:
    /// `false`.
    ///
    /// - `clocks`: jumps, stopped clocks, and drift of up to 40%.
    /// - `disks`: a data directory is replaced with an older copy.
    /// - `operators` and `processes`: a nondeterministic command makes a replica diverge.
    pub broken_assumptions: bool,
}

impl Faults {
    /// Enables all faults, including those that [break assumptions](Self::broken_assumptions).
    #[must_use]
    pub const fn all() -> Self {
        Self {
            network: true,
            processes: true,
            disks: true,
            clocks: true,
            operators: true,
            broken_assumptions: true,
        }
    }

    /// Disables all fault categories.
    #[must_use]
    pub const fn none() -> Self {
        Self {
            network: false,
            processes: false,
            disks: false,
            clocks: false,
            operators: false,
            broken_assumptions: false,
        }
    }

    /// Removes all disabled faults from `plan`.
    pub(crate) fn restrict(self, plan: &mut Plan) {
        plan.actions.retain(|planned| self.has(&planned.action));
        if !self.broken_assumptions {
            for planned in &mut plan.actions {
                if let Action::Fault { fault: Fault::ClockRate(rate), .. } = &mut planned.action {
                    *rate = (*rate).clamp(-DRIFT_MAX, DRIFT_MAX);
                }
            }
            plan.actions.retain(|planned| broken_assumption(&planned.action).is_none());
        }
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
            | Action::TestBackup { .. }
            | Action::LoseSoleVoter { .. }
            | Action::Diverge { .. }
            | Action::Rebuild { .. }
            | Action::Panic { .. } => self.operators && self.processes,
            Action::LoseDatabases { .. } => self.disks && self.processes,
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
            Action::Quiet { .. } | Action::CatchUp | Action::Pipeline(_) | Action::Burst(_) => {
                self.network && self.processes
            }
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
        let all = Self::all();
        Self { broken_assumptions: false, ..all }
    }
}

/// Returns the assumptions that a plan breaks when it runs with a user's workload, without duplicates.
pub(crate) fn broken_assumptions(plan: &Plan) -> Vec<&'static str> {
    let mut broken = BTreeSet::new();
    for planned in &plan.actions {
        broken.extend(broken_assumption(&planned.action));
        // Backup restores are enabled separately, by `Simulation::restores`. A user's workload is never
        // exposed to any other kind of data loss.
        if plan.clients.expect_restores && matches!(planned.action, Action::RestoreBackup { .. }) {
            broken.insert("no operator accepts data loss by restoring a backup");
        }
    }
    broken.into_iter().collect()
}

/// Returns the assumption that `action` breaks, if any. Such actions require [`Faults::broken_assumptions`].
#[expect(clippy::wildcard_enum_match_arm, reason = "the guarantees allow any other fault")]
const fn broken_assumption(action: &Action) -> Option<&'static str> {
    match action {
        Action::Fault { fault, .. } | Action::SustainedFault { fault, .. } => match fault {
            Fault::ClockJump => Some("clocks do not jump"),
            Fault::ClockRate(rate) if rate.unsigned_abs() > DRIFT_MAX.unsigned_abs() => {
                Some("clocks do not stop, or drift by more than 0.05%")
            }
            Fault::RestoreDirectory => Some("no data directory is replaced with an older copy"),
            _ => None,
        },
        Action::Diverge { .. } => Some("the state machine is deterministic"),
        _ => None,
    }
}
