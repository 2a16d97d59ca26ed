//! Describes everything that happens in one simulation, as data.
//!
//! A [`Plan`] is drawn from a seed and a profile before the simulation starts, and then executed. It can be stored,
//! read again, and made smaller, because a plan without one of its actions is a valid plan too.

mod action;
mod action_durations;
mod conditions;
mod corruption;
mod display;
mod drawing;
mod profile;
mod serde_apply_on;
mod serde_micros;
mod servers;
mod settings;
#[cfg(test)]
mod tests;
mod validate;

use std::{str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

pub use action::{Action, Claim, Direction, JointTransition, PowerLoss, Target};
pub use conditions::{ClientSettings, DiskSettings, MachineSettings, NetworkConditions};
pub use corruption::Corruption;
pub use profile::{Profile, UnknownProfile};
pub use servers::{
    AdminOp, Bug, ClientBehavior, ClientProgram, ClientRoute, Impairment, LeaderLoss, MachineFault,
    ServerAction, Via,
};
pub use settings::NodeSettings;
pub use validate::PlanError;

use quorate::{Membership, NodeId};

use crate::random::Random;

/// One simulation: a cluster, the conditions in which it runs, and the faults that happen to it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The seed for all other random choices: delays, lost messages, and what clients do.
    pub seed: u64,
    /// The profile that it was drawn for.
    pub profile: String,
    /// How many nodes create the cluster and vote: `n1`, `n2` and so on.
    pub voters: u64,
    /// How many further members only receive the log.
    pub learners: u64,
    /// How many further nodes run from the beginning and are not members yet.
    pub spares: u64,
    /// The settings of all nodes.
    pub nodes: NodeSettings,
    /// The conditions of the network without faults.
    pub network: NetworkConditions,
    /// The disks without faults.
    pub disks: DiskSettings,
    /// The state machines without faults.
    #[serde(default)]
    pub machines: MachineSettings,
    /// The rate of each node's clock, as its difference from the true rate in millionths. It is 0 for all further
    /// nodes.
    pub clock_rates: Vec<i32>,
    /// The clients of the cluster.
    pub clients: ClientSettings,
    /// The length of the fault phase, in which faults happen.
    #[serde(with = "serde_micros")]
    pub fault_phase: Duration,
    /// The time after the fault phase in which the cluster must recover.
    #[serde(with = "serde_micros")]
    pub liveness_phase: Duration,
    /// The nodes belong to whole [`Server`](quorate::Server)s, which create their cluster, join it and replace each
    /// other by themselves. [`voters`](Self::voters) is the number of initial members, and [`spares`](Self::spares) is the
    /// number of machines on which a server may be started later. A [typed](crate::typed) workload runs on whole
    /// servers even if this is false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub servers: bool,
    /// Whole servers, their admins and their clients each have the secret of their role, and a hostile client sends
    /// requests that its role forbids. The trace then lacks the messages between the servers, which are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secrets: bool,
    /// The programs of the clients of whole servers, in the order of the clients. Further clients are steady.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_programs: Vec<ClientProgram>,
    /// Further Raft groups on the same machines. They share the resources of the machines with the first group. Only
    /// for workloads that have [something for them to do](crate::Workload::for_another_group).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupSettings>,
    /// The actions, ordered by time.
    pub actions: Vec<Planned>,
}

impl Plan {
    /// The time in which whole servers must settle when nothing fails any more. Servers wait up to ten seconds for each
    /// other's answers, and operators may need several attempts.
    pub(crate) const SERVERS_LIVENESS_PHASE: Duration = Duration::from_secs(120);

    /// Returns whether all clocks show the true time during the whole simulation.
    pub(crate) fn has_true_clocks(&self) -> bool {
        let is_of_clock = |action: &Action| {
            matches!(action, Action::ClockRate { .. } | Action::ClockJump { .. } | Action::ClockStop { .. })
        };
        self.clock_rates.is_empty() && !self.actions.iter().any(|planned| is_of_clock(&planned.action))
    }

    /// Returns whether nodes may give up on every command before a majority can have written it, even without faults.
    pub(crate) fn gives_up_on_commands(&self) -> bool {
        let exchange = (self.network.delay_max + self.disks.sync_max) * 2;
        self.nodes.tick * self.nodes.unknown_after_ticks <= exchange
    }

    /// Adds a backup in the second quarter of the fault phase, and its restore in the third.
    pub(crate) fn add_restore(&mut self) {
        let (mut random, quarter) = (Random::new(self.seed, "restore"), self.fault_phase / 4);
        let via = if random.per_mille(500) { Via::Server } else { Via::Admin };
        let actions = [
            (1, ServerAction::Admin { op: AdminOp::Backup, via, interrupt: Duration::ZERO }),
            (2, ServerAction::RestoreBackup { target: Target::Node(NodeId(1)), is_fresh: false }),
        ];
        for (quarters, action) in actions {
            let at = random.duration(quarters * quarter, (quarters + 1) * quarter);
            self.actions.push(Planned::new(at, Action::Server(action)));
        }
        self.actions.sort_by_key(|planned| planned.at);
        self.clients.expect_restores = true;
    }

    /// Returns the membership that the cluster begins with. Nodes that join later need it too, because their log only
    /// contains the changes.
    #[must_use]
    pub fn initial_members(&self) -> Membership {
        let mut initial_members = Membership::of_voters((1..=self.voters).map(NodeId));
        initial_members.learners = (self.voters + 1..=self.voters + self.learners).map(NodeId).collect();
        initial_members
    }
}

/// One of several groups.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GroupSettings {
    /// The machines on which it has nodes. All of them vote. Whole servers choose the machines if this is empty.
    pub voters: Vec<NodeId>,
    /// How many clients it has.
    pub clients: usize,
    /// Whether a thread waits for leadership on each of its nodes. Such a group never quiesces.
    #[serde(default)]
    pub keeps_guard: bool,
    /// The workload needs this group, so it is never removed when a plan is made smaller. Its clients are as busy as
    /// those of the first group. Clients of other groups take long breaks, in which the group may quiesce.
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

impl GroupSettings {
    /// Returns the membership that it begins with.
    #[must_use]
    pub fn initial_members(&self) -> Membership {
        Membership::of_voters(self.voters.iter().copied())
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
const fn is_first(group: &usize) -> bool {
    *group == 0
}

/// An action and its time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Planned {
    /// The time since the beginning.
    #[serde(with = "serde_micros")]
    pub at: Duration,
    /// The group in which it happens, counted from 0. It decides which node is the leader, and which membership
    /// changes. What happens to a machine happens to all groups.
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
