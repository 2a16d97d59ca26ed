//! Adds further groups to the machines of a cluster.
//!
//! They are drawn from a separate stream of random numbers, so that plans without them stay the same as before this
//! feature was added.

use std::time::Duration;

use crate::{
    nodes::machine_of,
    plan::{Action, GroupSettings, Plan, Planned, PowerLoss, Profile, Target},
    random::Random,
};
use quorate::NodeId;

/// How many of a thousand clusters have several groups, in profiles that test something else.
const SEVERAL: u32 = 150;
/// The maximum number of groups besides the first.
const GROUPS_MAX: usize = 3;
/// How many of a thousand groups are created during the fault phase, and how many are removed during it.
const BEGUN_LATER: u32 = 400;
const REMOVED: u32 = 350;
/// How often the nodes of a group move at most.
const MOVES_MAX: u64 = 4;
/// How many of a thousand plans have a leader that is down during the whole fault phase.
const ABSENCES: u32 = 200;
/// The maximum number of clients of each group. Most groups have little to do.
const CLIENTS_MAX: usize = 2;

/// Adds further groups to a plan, and lets some of its actions happen in them.
pub(super) fn draw(profile: Profile, plan: &mut Plan) {
    let mut random = Random::new(plan.seed, "groups");
    let chance = match profile {
        Profile::Groups => 1000,
        Profile::Baseline | Profile::Mixed | Profile::Network | Profile::Clocks | Profile::Leases
        | Profile::Sessions
        | Profile::Upgrades => SEVERAL,
        // In these profiles, members come and go, and disks are lost.
        Profile::Membership
        | Profile::Disk
        | Profile::Snapshots
        | Profile::Everything
        // Servers have their own groups.
        | Profile::Bootstrap
        | Profile::Servers
        | Profile::Clients
        | Profile::Disasters
        | Profile::Sharded
        | Profile::Bugs
        | Profile::Damage => 0,
    };
    if !random.per_mille(chance) {
        return;
    }
    let count = 1 + random.index(GROUPS_MAX);
    plan.groups = (0..count).map(|_| group(plan.voters, &mut random)).collect();
    for planned in &mut plan.actions {
        if is_about_nodes(&planned.action) {
            planned.group = random.index(count + 1);
        }
    }
    draw_lifetimes(plan, &mut random);
    if profile == Profile::Groups {
        draw_moves(plan, &mut random);
        draw_absence(plan, &mut random);
    }
    plan.actions.sort_by_key(|planned| planned.at);
}

impl Plan {
    /// Sets the number of clients of the first group, and of each group that a workload needs.
    pub(crate) fn set_clients(&mut self, count: usize) {
        self.clients.count = count;
        self.groups.iter_mut().filter(|group| group.is_needed).for_each(|group| group.clients = count);
    }

    /// Gives the plan exactly `count` further groups, on the machines of all initial members. They exist from the beginning to
    /// the end and their nodes do not move, because a workload needs them.
    pub(crate) fn set_groups(&mut self, count: usize) {
        let mut random = Random::new(self.seed, "needed groups");
        let voters: Vec<_> = (1..=self.voters).map(NodeId).collect();
        let group = |random: &mut Random| GroupSettings {
            voters: voters.clone(),
            clients: self.clients.count,
            keeps_guard: random.per_mille(500),
            is_needed: true,
        };
        self.groups = (0..count).map(|_| group(&mut random)).collect();
        // All other actions for further groups create, move or remove them.
        self.actions.retain(|planned| planned.group == 0 || is_about_nodes(&planned.action));
        for planned in self.actions.iter_mut().filter(|planned| is_about_nodes(&planned.action)) {
            planned.group = random.index(count + 1);
        }
    }
}

/// Lets nodes of further groups move from machine to machine. A node that comes back to a machine is a new node with
/// another id.
fn draw_moves(plan: &mut Plan, random: &mut Random) {
    for group in 1..=plan.groups.len() {
        let mut present = plan.groups[group - 1].voters.clone();
        let mut lives = vec![0; usize::try_from(plan.voters).unwrap_or_default()];
        let mut times: Vec<_> = (0..random.below(MOVES_MAX + 1))
            .map(|_| random.duration(Duration::ZERO, plan.fault_phase))
            .collect();
        times.sort_unstable();
        for at in times {
            let free: Vec<_> = (1..=plan.voters)
                .filter(|id| !present.iter().any(|node| machine_of(*node).0 == *id))
                .collect();
            let gone = random.index(present.len());
            let action = match random.pick(&free) {
                Some(machine) => {
                    let earlier = &mut lives[usize::try_from(machine - 1).unwrap_or_default()];
                    let new = NodeId(machine | *earlier << 32);
                    let old = std::mem::replace(&mut present[gone], new);
                    if random.per_mille(200) {
                        present.push(old);
                        Action::AddVoter { node: new }
                    } else {
                        lives[usize::try_from(machine_of(old).0 - 1).unwrap_or_default()] += 1;
                        Action::Replace { target: Target::Node(old), new }
                    }
                }
                None if present.len() > 1 => {
                    let old = present.remove(gone);
                    lives[usize::try_from(machine_of(old).0 - 1).unwrap_or_default()] += 1;
                    Action::Remove { target: Target::Node(old) }
                }
                None => continue,
            };
            plan.actions.push(Planned { at, group, action });
        }
    }
}

/// Makes the leader of an idle group fail for good. The group has no clients that would wake it, so its nodes must
/// notice this by themselves.
fn draw_absence(plan: &mut Plan, random: &mut Random) {
    if random.per_mille(ABSENCES) {
        let at = random.duration(plan.fault_phase / 8, plan.fault_phase / 3);
        let crash = Action::Crash { target: Target::Leader, power: PowerLoss::Whole, down: plan.fault_phase };
        plan.actions.push(Planned { at, group: 1, action: crash });
        plan.groups[0].clients = 0;
    }
}

/// Chooses when groups are created and removed, for those that do not exist during the whole fault phase.
fn draw_lifetimes(plan: &mut Plan, random: &mut Random) {
    for group in 1..=plan.groups.len() {
        let middle = random.duration(Duration::ZERO, plan.fault_phase);
        if random.per_mille(BEGUN_LATER) {
            let at = random.duration(Duration::ZERO, middle);
            plan.actions.push(Planned { at, group, action: Action::CreateGroup });
        }
        if random.per_mille(REMOVED) {
            let at = random.duration(middle, plan.fault_phase);
            plan.actions.push(Planned { at, group, action: Action::RemoveGroup });
        }
    }
}

/// Returns a group on some of the machines: on all of them, on three, or on a random number.
fn group(machines: u64, random: &mut Random) -> GroupSettings {
    let mut voters: Vec<_> = (1..=machines).map(NodeId).collect();
    (1..voters.len()).rev().for_each(|last| voters.swap(last, random.index(last + 1)));
    let size = match random.below(4) {
        0 | 1 => voters.len(),
        2 => 3,
        _ => 1 + random.index(voters.len()),
    };
    voters.truncate(size);
    voters.sort_unstable();
    GroupSettings {
        voters,
        clients: random.index(CLIENTS_MAX + 1),
        keeps_guard: random.per_mille(200),
        is_needed: false,
    }
}

/// Returns whether the group of an action matters, because the action chooses a node by its role in the group.
fn is_about_nodes(action: &Action) -> bool {
    let is_role = |target: &Target| !matches!(target, Target::Node(_));
    if let Action::Isolate { target, .. }
    | Action::Firewall { target, .. }
    | Action::Crash { target, .. }
    | Action::Pause { target, .. }
    | Action::SlowDisk { target, .. }
    | Action::StallDisk { target, .. }
    | Action::SlowMachine { target, .. }
    | Action::Transfer { to: target, .. }
    | Action::Campaign { target } = action
    {
        is_role(target)
    } else {
        false
    }
}
