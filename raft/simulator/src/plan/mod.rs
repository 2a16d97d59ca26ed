//! Describes everything that happens in one simulation, as data.
//!
//! A [`Plan`] is generated from a seed and a profile before the simulation starts. It can be saved and
//! loaded. It can also be shrunk, because removing any action leaves a valid plan.

#![warn(clippy::wildcard_enum_match_arm, reason = "a new action or fault must be handled in each place")]

mod action;
mod burst;
mod conditions;
mod corruption;
mod drawing;
mod fault;
mod fault_kinds;
mod load;
mod pipeline;
mod profile;
mod serde_micros;
mod settings;
#[cfg(test)]
mod tests;
mod validate;

use std::{str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

pub(crate) use self::validate::check_size;
pub use action::{
    Action, AdminOp, Bug, ClientBehavior, ClientProgram, ClientRoute, Impairment, LeaderLoss, Target, Via,
};
pub use burst::Burst;
pub use conditions::{ClientSettings, DiskSettings, NetworkConditions, Task};
pub use corruption::Corruption;
pub(crate) use drawing::draw_for_workload;
#[doc(hidden)]
pub use drawing::settings::for_catching_up;
pub use fault::{Congestion, Direction, Fault, PowerLoss};
pub use fault_kinds::Faults;
pub(crate) use fault_kinds::broken_assumptions;
pub use load::{Load, SlowPart};
pub use pipeline::{HungRead, Pipeline, PipelineRequests, Waiting};
pub use profile::{Profile, UnknownProfile};
pub use settings::NodeSettings;
pub use validate::PlanError;

use crate::Random;

/// A simulation's cluster configuration, environment and fault schedule.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed for all other random choices: delays, lost messages, and what clients do.
    pub seed: u64,
    /// The name of the profile that generated this plan.
    pub profile: String,
    /// The number of servers that bootstrap the cluster.
    pub voters: u64,
    /// The number of spare machines on which servers can be started later.
    pub spares: u64,
    /// The number of CPUs on each server's machine. With more than four, a server runs several main loops.
    #[serde(default = "default_processors")]
    pub processors: usize,
    /// The settings of all nodes.
    pub nodes: NodeSettings,
    /// The baseline network conditions.
    pub network: NetworkConditions,
    /// The baseline disk settings.
    pub disks: DiskSettings,
    /// Whether to use an on-disk state machine. A user's workload overrides this.
    pub on_disk: bool,
    /// The client settings.
    pub clients: ClientSettings,
    /// The length of the phase in which faults are injected.
    #[serde(with = "serde_micros")]
    pub fault_phase: Duration,
    /// The time allowed for the cluster to recover after the fault phase.
    #[serde(with = "serde_micros")]
    pub liveness_phase: Duration,
    /// Whether each machine runs a [`Node`](quorate::node::Node) instead of a [`Server`](quorate::Server),
    /// with a transport that drops, duplicates and reorders messages. A user's workload always runs on
    /// servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bare_nodes: bool,
    /// If set, clients send large commands, and the only actions are graceful restarts. A user's workload
    /// overrides this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// Whether each server has a thread that waits for leadership of the main group. Always enabled with a
    /// user's workload.
    pub keeps_guard: bool,
    /// Whether servers, admins and clients authenticate with per-role secrets. If so, a hostile client also
    /// sends requests that its role forbids.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secrets: bool,
    /// Whether an additional client watches the main group in a loop. The loop must keep working across
    /// failovers.
    #[serde(default)]
    pub watch_loop: bool,
    /// Whether the operator restarts all failed servers at once. The guide says to restart intact servers
    /// first, so no profile draws this.
    #[serde(default)]
    pub restarts_together: bool,
    /// Each client's behavior and route, by index. Any remaining clients use [`ClientBehavior::Steady`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_programs: Vec<ClientProgram>,
    /// The named groups. With a user's workload, a group is only created if it [has a
    /// workload](crate::typed::TypedWorkload::for_another_group).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupSettings>,
    /// The actions, ordered by time.
    pub actions: Vec<Planned>,
}

impl Plan {
    /// Returns whether the plan is free of clock drift and clock jumps.
    pub(crate) fn has_true_clocks(&self) -> bool {
        let is_clock_fault =
            |action| matches!(action, &Action::Fault { fault: Fault::ClockRate(_) | Fault::ClockJump, .. });
        !self.actions.iter().any(|planned| is_clock_fault(&planned.action))
    }

    /// Sets exactly `count` named groups, placed on all initial members and marked as required by the
    /// workload. Reassigns each action to a random group.
    pub(crate) fn set_groups(&mut self, count: usize) {
        let mut random = Random::new(self.seed, "needed groups");
        let group = |_| GroupSettings {
            voters: (1..=self.voters).collect(),
            keeps_guard: random.per_mille(500),
            is_needed: true,
        };
        self.groups = (0..count).map(group).collect();
        for planned in &mut self.actions {
            planned.group = random.index(count + 1);
        }
    }

    /// Schedules a backup in the second quarter of the fault phase, and a restore from it in the third.
    pub(crate) fn add_restore(&mut self) {
        let mut random = Random::new(self.seed, "restore");
        let quarter = self.fault_phase / 4;
        let via = if random.per_mille(500) { Via::Server } else { Via::Admin };
        let actions = [
            (1, Action::Admin { op: AdminOp::Backup, via, interrupt: Duration::ZERO }),
            (2, Action::RestoreBackup { target: Target::Machine(1) }),
        ];
        for (quarters, action) in actions {
            let at = random.duration(quarters * quarter, (quarters + 1) * quarter);
            self.actions.push(Planned::new(at, action));
        }
        self.actions.sort_by_key(|planned| planned.at);
        self.clients.expect_restores = true;
    }
}

/// The settings of a Raft group other than the main group.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupSettings {
    /// The machines on which the group is created, by number. If empty, the servers choose the placement.
    pub voters: Vec<u64>,
    /// Whether each of the group's nodes has a thread that waits for leadership. Such a group never quiesces.
    #[serde(default)]
    pub keeps_guard: bool,
    /// Whether the workload requires this group, so that shrinking never removes it.
    #[serde(default)]
    pub is_needed: bool,
}

/// Parses a plan from JSON, such as the `plan.json` saved for a failed run.
impl FromStr for Plan {
    type Err = serde_json::Error;

    fn from_str(json: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(json)
    }
}

pub(crate) const fn default_processors() -> usize {
    2
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
const fn is_first(group: &usize) -> bool {
    *group == 0
}

/// A scheduled action.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Planned {
    /// The time since the start of the fault phase, not counting the time that earlier actions take. For a workload,
    /// that phase starts once the cluster has formed.
    #[serde(with = "serde_micros")]
    pub at: Duration,
    /// The zero-based index of the group whose leader and membership the action refers to. Machine faults
    /// affect all groups.
    #[serde(default, skip_serializing_if = "is_first")]
    pub group: usize,
    /// The action.
    pub action: Action,
}

impl Planned {
    /// Schedules `action` at time `at`, for the group with index 0.
    #[must_use]
    pub const fn new(at: Duration, action: Action) -> Self {
        Self { at, group: 0, action }
    }
}
