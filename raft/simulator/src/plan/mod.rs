//! Describes everything that happens in one simulation, as data.
//!
//! A [`Plan`] is drawn from a seed and a profile before the simulation starts, and then executed. It can be
//! stored, read again, and made smaller, because a plan without one of its actions is a valid plan too.

mod action;
mod conditions;
mod corruption;
mod drawing;
mod fault;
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
pub use conditions::{ClientSettings, DiskSettings, NetworkConditions, Task};
pub use corruption::Corruption;
pub(crate) use drawing::{draw_for_workload, settings::for_catching_up};
pub use fault::{Congestion, Direction, Fault, PowerLoss};
pub use load::{Load, SlowPart};
pub use pipeline::{HungRead, Pipeline, PipelineRequests, Waiting};
pub use profile::{Profile, UnknownProfile};
pub use settings::NodeSettings;
pub use validate::PlanError;

use crate::random::Random;

/// One simulation: a cluster, the conditions in which it runs, and the faults that happen to it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed for all other random choices: delays, lost messages, and what clients do.
    pub seed: u64,
    /// The profile that it was drawn for.
    pub profile: String,
    /// How many servers create the cluster.
    pub voters: u64,
    /// On how many further machines a server may be started later.
    pub spares: u64,
    /// The number of CPUs of each server's machine. Above four, a server runs several main loops.
    #[serde(default = "default_processors")]
    pub processors: usize,
    /// The settings of all nodes.
    pub nodes: NodeSettings,
    /// The conditions of the network without faults.
    pub network: NetworkConditions,
    /// The disks without faults.
    pub disks: DiskSettings,
    /// Whether the state is on disk. A user's workload decides this itself.
    pub on_disk: bool,
    /// The clients of the cluster.
    pub clients: ClientSettings,
    /// The length of the fault phase, in which faults happen.
    #[serde(with = "serde_micros")]
    pub fault_phase: Duration,
    /// The time after the fault phase in which the cluster must recover.
    #[serde(with = "serde_micros")]
    pub liveness_phase: Duration,
    /// Each machine runs a [`Node`](quorate::node::Node) instead of a [`Server`](quorate::Server), with a
    /// transport that loses, repeats and reorders messages. A user's workload runs on servers in any case.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bare_nodes: bool,
    /// Clients send large commands, and the only actions are orderly restarts. A user's workload replaces
    /// this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// Whether a thread waits for the leadership of the main group on each server. It always does with a
    /// user's workload.
    pub keeps_guard: bool,
    /// Servers, their admins and their clients each have the secret of their role, and a hostile client sends
    /// requests that its role forbids.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secrets: bool,
    /// Whether an additional client watches the main group in a loop, which must survive failovers.
    #[serde(default)]
    pub watch_loop: bool,
    /// The programs of the clients, in their order. Further clients are steady.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_programs: Vec<ClientProgram>,
    /// The named groups. A user's workload gets only those for which it has
    /// [something to do](crate::typed::TypedWorkload::for_another_group).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupSettings>,
    /// The actions, ordered by time.
    pub actions: Vec<Planned>,
}

impl Plan {
    /// Returns whether all clocks show the true time during the whole simulation.
    pub(crate) fn has_true_clocks(&self) -> bool {
        let is_of_clock =
            |action| matches!(action, &Action::Fault { fault: Fault::ClockRate(_) | Fault::ClockJump, .. });
        !self.actions.iter().any(|planned| is_of_clock(&planned.action))
    }

    /// Gives the plan exactly `count` named groups, on the machines of all initial members. A workload needs
    /// them.
    pub(crate) fn set_groups(&mut self, count: usize) {
        let mut random = Random::new(self.seed, "needed groups");
        let group = |_| GroupSettings {
            voters: (1..=self.voters).collect(),
            keeps_guard: random.per_mille(500),
            is_needed: true,
        };
        self.groups = (0..count).map(group).collect();
        self.actions.iter_mut().for_each(|planned| planned.group = random.index(count + 1));
    }

    /// Adds a backup in the second quarter of the fault phase, and its restore in the third.
    pub(crate) fn add_restore(&mut self) {
        let (mut random, quarter) = (Random::new(self.seed, "restore"), self.fault_phase / 4);
        let via = if random.per_mille(500) { Via::Server } else { Via::Admin };
        let actions = [
            (1, Action::Admin { op: AdminOp::Backup, via, interrupt: Duration::ZERO }),
            (2, Action::RestoreBackup { target: Target::Machine(1), is_fresh: false }),
        ];
        for (quarters, action) in actions {
            let at = random.duration(quarters * quarter, (quarters + 1) * quarter);
            self.actions.push(Planned::new(at, action));
        }
        self.actions.sort_by_key(|planned| planned.at);
        self.clients.expect_restores = true;
    }
}

/// A named group.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupSettings {
    /// The numbers of the machines on which it is created. The servers choose them if this is empty.
    pub voters: Vec<u64>,
    /// Whether a thread waits for leadership on each of its nodes. Such a group never quiesces.
    #[serde(default)]
    pub keeps_guard: bool,
    /// The workload needs this group, so it is never removed when a plan is made smaller.
    #[serde(default)]
    pub is_needed: bool,
}

/// Reads a plan that was stored as JSON, such as the `plan.json` of a violation.
impl FromStr for Plan {
    type Err = serde_json::Error;

    fn from_str(json: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(json)
    }
}

pub(crate) const fn default_processors() -> usize {
    2
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
const fn is_first(group: &usize) -> bool {
    *group == 0
}

/// An action and its time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Planned {
    /// The time since the beginning.
    #[serde(with = "serde_micros")]
    pub at: Duration,
    /// The group in which it happens, counted from 0. It decides which node is the leader, and which
    /// membership changes. What happens to a machine happens to all groups.
    #[serde(default, skip_serializing_if = "is_first")]
    pub group: usize,
    /// The action.
    pub action: Action,
}

impl Planned {
    /// Returns an action in the first group.
    #[must_use]
    pub const fn new(at: Duration, action: Action) -> Self {
        Self { at, group: 0, action }
    }
}
