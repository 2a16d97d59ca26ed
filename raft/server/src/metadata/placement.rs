//! The placement table: which groups exist, and which servers host their replicas.
//!
//! Group IDs are never reused, even if a group is removed and recreated under the same name, so a server that
//! was down in between cannot mistake the old group's data for the new group's.
//!
//! Moving a replica only changes the desired members. Until the group's leader reports that it has
//! [finished](GroupChange::MarkConverged), the replicas that are being removed stay in the table
//! ([`Placement::leaving`]), because the group may still need them. A server deletes its replica when the
//! table no longer lists it.
//!
//! When a server joins or leaves the cluster, [`PlacementTable::adapt`] moves all replicas off departing
//! servers and adds replicas to under-replicated groups. Replicas on a joining server are learners. After the
//! join, each group independently promotes its replica once it has caught up.
//!
//! A read replica hosts a learner of every group, and never a voter.

mod group;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

pub(crate) use self::group::{Placement, Skip};
use super::ServerId;
use crate::{
    consensus::NodeId,
    group::{GroupId, replica_on},
    state::InitialState,
};

/// All groups of a cluster except the metadata group.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(from = "StoredTable")]
pub(crate) struct PlacementTable {
    /// ID of the most recently created group. IDs are never reused.
    last: u32,
    /// Fencing token epoch of the most recently created group. Each new group gets a greater epoch than all
    /// earlier ones.
    epoch: u64,
    /// The placements by group ID. Like the other maps that grow with the number of groups, this one uses
    /// structural sharing, so that cloning the table is cheap.
    groups: RedBlackTreeMapSync<GroupId, Placement>,
    /// Group IDs by name.
    #[serde(skip)]
    names: RedBlackTreeMapSync<String, GroupId>,
    /// The groups that do not have their desired members yet.
    #[serde(skip)]
    converging: RedBlackTreeSetSync<GroupId>,
    /// The number of replicas on each server.
    #[serde(skip)]
    loads: BTreeMap<ServerId, usize>,
}

/// The part of the table that is stored in snapshots. The other fields are derived from it.
#[derive(Deserialize)]
struct StoredTable {
    last: u32,
    epoch: u64,
    groups: BTreeMap<GroupId, Placement>,
}

/// A command that changes the placement table. All commands are idempotent. Servers are identified by node
/// ID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupChange {
    /// Creates a group, unless one with this name exists. If `servers` is empty, the placement table chooses
    /// them. The group starts at the latest version of `state_type` that all its servers have reported.
    Create {
        name: String,
        servers: Vec<ServerId>,
        clock_ms: u64,
        state_type: String,
        initial_state: Option<InitialState>,
    },
    /// Removes the group with this ID.
    Remove(GroupId),
    /// Moves a replica from `old` to `new`.
    Replace { group: GroupId, old: ServerId, new: ServerId },
    /// Sent by a group's leader to report that the group has the desired members of this
    /// [generation](Placement::generation).
    MarkConverged { group: GroupId, generation: u64 },
    /// Skips a command, unless the skip round or the group's members have changed.
    Skip(Skip),
    /// Ends this [round](Placement::skip_round) without a skip, unless it has ended already.
    EndSkipRound { group: GroupId, round: u64 },
}

/// Converts a cluster's metadata for a new cluster that is restored from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ForceNewCluster {
    /// The old cluster's ID.
    pub(crate) predecessor: u64,
    /// The first server's node ID.
    pub(crate) node: ServerId,
    /// The first server's directory ID.
    pub(crate) dir_id: u64,
    /// Command timestamp in milliseconds since 1970. The epochs of new groups start from it.
    pub(crate) clock_ms: u64,
    /// The groups to keep, as inclusive ID ranges. All other groups are removed.
    pub(crate) groups: Vec<(GroupId, GroupId)>,
}

/// The result of a [`GroupChange`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupReply {
    /// The change has been made, by this command or by an earlier one.
    Done,
    /// The ID of the group with the requested name.
    Is(GroupId),
    /// There is no such group. It may have been removed.
    NoGroup,
    /// No voter in the cluster has this node ID.
    NoServer(ServerId),
    /// The group has no voter on this server.
    NoReplica(ServerId),
    /// The group already has a replica on this server.
    HasReplica(ServerId),
    /// Group IDs are exhausted.
    Full,
}

/// The servers on which replicas can be placed.
#[derive(PartialEq, Eq, Default)]
pub(crate) struct PlacementTargets {
    /// Voting servers that are not being removed. Only these can host voting replicas.
    pub(crate) voters: BTreeSet<ServerId>,
    /// Servers that will become voters once caught up, each with the server it replaces, if any.
    pub(crate) joining: BTreeMap<ServerId, Option<ServerId>>,
    /// Servers that host a learner of every group.
    pub(crate) learners: BTreeSet<ServerId>,
}

impl PlacementTargets {
    /// Returns whether `server` is a member that is not being removed.
    fn contains(&self, server: ServerId) -> bool {
        self.voters.contains(&server) || self.joining.contains_key(&server) || self.learners.contains(&server)
    }
}

impl PlacementTable {
    /// Returns the table of a new cluster, which has only the main group.
    pub(super) fn new(servers: &PlacementTargets, epoch: u64) -> Self {
        let mut table = Self { last: GroupId::MAIN.0, epoch, ..Self::default() };
        table.put(GroupId::MAIN, Placement::of_main_group(&servers.voters, epoch));
        table
    }

    /// Returns all groups except the main group, sorted by ID.
    pub(crate) fn named(&self) -> impl Iterator<Item = (GroupId, &Placement)> {
        self.groups().filter(|(group, _)| *group != GroupId::MAIN)
    }

    /// Returns all groups, sorted by ID.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupId, &Placement)> {
        self.groups.iter().map(|(group, placement)| (*group, placement))
    }

    pub(crate) fn group(&self, group: GroupId) -> Option<&Placement> {
        self.groups.get(&group)
    }

    /// Looks up a group ID by name.
    pub(crate) fn find(&self, name: &str) -> Option<GroupId> {
        self.names.get(name).copied()
    }

    /// Returns whether the group existed and was removed. Returns `false` for a group that this server has
    /// not seen yet.
    pub(crate) fn was_removed(&self, group: GroupId) -> bool {
        (1..=self.last).contains(&group.0) && !self.groups.contains_key(&group)
    }

    /// Returns the group's most recent replica to have left `server`, if any.
    pub(crate) fn last_replica_on(&self, group: GroupId, server: ServerId) -> Option<NodeId> {
        match self.group(group) {
            Some(placement) => placement.last_departed(server),
            // Report the highest possible replica ID, so that no replica of a removed group can start again.
            None => self.was_removed(group).then(|| replica_on(server.node_id(), u32::MAX)),
        }
    }

    /// Returns the groups that do not have their desired members yet.
    pub(crate) fn converging(&self) -> impl Iterator<Item = (GroupId, &Placement)> {
        self.converging.iter().filter_map(|group| Some((*group, self.groups.get(group)?)))
    }

    /// Returns whether any group has a replica on `server`, including replicas that are still being removed.
    pub(crate) fn has_replicas_on(&self, server: ServerId) -> bool {
        self.loads.contains_key(&server)
    }

    /// Describes the replicas that block the removal of `server`, or returns `None` if there are none.
    pub(crate) fn removal_blocker(&self, server: ServerId) -> Option<String> {
        let count = self.loads.get(&server)?;
        let (_, first) = self.groups().find(|(_, placement)| placement.replica_on(server).is_some())?;
        Some(format!("{server} still has replicas ({count}): {}", first.describe_move()))
    }

    /// Applies a command. Returns the reply and the group that changed. `version_on` returns the version that
    /// a server has reported for a state machine type.
    pub(crate) fn apply(
        &mut self,
        change: GroupChange,
        servers: &PlacementTargets,
        version_on: impl Fn(ServerId, &str) -> Option<u32>,
    ) -> (GroupReply, Option<GroupId>) {
        match change {
            GroupChange::Create { name, servers: on, clock_ms, state_type, initial_state } => {
                let version_on = |server| version_on(server, &state_type);
                self.create(name, &on, clock_ms, initial_state, servers, version_on)
            }
            GroupChange::Remove(group) if group != GroupId::MAIN && self.take(group).is_some() => {
                (GroupReply::Done, Some(group))
            }
            GroupChange::Remove(_) => (GroupReply::Done, None),
            GroupChange::Replace { group, old, new } => {
                let reply = self.replace(group, old, new, &servers.voters);
                (reply, (reply == GroupReply::Done).then_some(group))
            }
            GroupChange::MarkConverged { group, generation } => {
                self.change(group, |it| it.mark_converged(generation))
            }
            GroupChange::Skip(skip) => self.change(skip.group, |it| it.skip(&skip)),
            GroupChange::EndSkipRound { group, round } => {
                self.change(group, |it| it.skip_round += u64::from(it.skip_round == round))
            }
        }
    }

    fn change(
        &mut self,
        group: GroupId,
        change: impl FnOnce(&mut Placement),
    ) -> (GroupReply, Option<GroupId>) {
        let Some(mut placement) = self.take(group) else { return (GroupReply::NoGroup, None) };
        change(&mut placement);
        self.put(group, placement);
        (GroupReply::Done, Some(group))
    }

    fn create(
        &mut self,
        name: String,
        on: &[ServerId],
        clock_ms: u64,
        initial_state: Option<InitialState>,
        servers: &PlacementTargets,
        version_on: impl Fn(ServerId) -> Option<u32>,
    ) -> (GroupReply, Option<GroupId>) {
        if let Some(group) = self.find(&name) {
            return (GroupReply::Is(group), None);
        }
        if let Some(unknown) = on.iter().find(|server| !servers.voters.contains(server)) {
            return (GroupReply::NoServer(*unknown), None);
        }
        let Some(last) = self.last.checked_add(1) else { return (GroupReply::Full, None) };
        let mut placement = Placement::new(name, on, clock_ms.max(self.epoch.saturating_add(1)));
        self.fill(&mut placement, &servers.voters, &BTreeSet::new());
        for server in &servers.learners {
            placement.add_learner(*server);
        }
        placement.begin();
        placement.initial_state = initial_state;
        placement.version =
            placement.replicas().map(ServerId::of).map(version_on).min().flatten().unwrap_or(1);
        self.last = last;
        self.epoch = placement.epoch;
        self.put(GroupId(last), placement);
        (GroupReply::Is(GroupId(last)), Some(GroupId(last)))
    }

    fn replace(
        &mut self,
        group: GroupId,
        old: ServerId,
        new: ServerId,
        servers: &BTreeSet<ServerId>,
    ) -> GroupReply {
        let Some(placement) = self.groups.get(&group) else { return GroupReply::NoGroup };
        match (placement.has_voter_on(old), placement.has_voter_on(new)) {
            // An earlier command already moved the replica.
            (false, true) if placement.has_had_replica_on(old) => return GroupReply::Done,
            (false, _) => return GroupReply::NoReplica(old),
            (true, true) => return GroupReply::HasReplica(new),
            (true, false) if !servers.contains(&new) => return GroupReply::NoServer(new),
            (true, false) => {}
        }
        let (reply, _) = self.change(group, |placement| {
            placement.remove_voters(|server| server == old);
            placement.add_voter(new);
        });
        reply
    }

    /// Updates all placements after the cluster's members change. Moves voters off non-voting servers, and
    /// adds replicas to under-replicated groups. Servers that are `down` get a replica only as a last resort.
    /// Returns the groups that changed.
    pub(crate) fn adapt(&mut self, servers: &PlacementTargets, down: &BTreeSet<ServerId>) -> Vec<GroupId> {
        let PlacementTargets { voters, joining, learners } = servers;
        let mut changed = Vec::new();
        for group in self.groups.keys().copied().collect::<Vec<_>>() {
            let Some(mut placement) = self.take(group) else { continue };
            let generation = placement.generation;
            placement.remove_voters(|server| !voters.contains(&server));
            self.fill(&mut placement, voters, down);
            let will_grow = placement.members.len() < placement.replica_count(voters.len() + joining.len());
            let is_needed =
                |old: Option<ServerId>| will_grow || old.is_some_and(|old| placement.has_voter_on(old));
            let joining = joining.iter().filter(|(_, old)| is_needed(**old)).map(|(new, _)| new);
            let needed: Vec<_> = joining.chain(learners).copied().collect();
            placement.remove_learners(|server| {
                !(needed.contains(&server) || will_grow && voters.contains(&server))
            });
            for server in &needed {
                placement.add_learner(*server);
            }
            placement.delete_learners(|server| !servers.contains(server));
            if placement.generation != generation {
                changed.push(group);
            }
            self.put(group, placement);
        }
        changed
    }

    /// Resets the table for a restored cluster. The groups in `command` keep one replica each, and the others
    /// are removed. Returns all groups that existed before.
    pub(super) fn force_new_cluster(&mut self, command: &ForceNewCluster) -> Vec<GroupId> {
        let ForceNewCluster { node, clock_ms, groups, .. } = command;
        let before: Vec<_> = self.groups.keys().copied().collect();
        for group in &before {
            let is_kept =
                *group == GroupId::MAIN || groups.iter().any(|(first, last)| (first..=last).contains(&group));
            if let Some(mut placement) = self.take(*group)
                && is_kept
            {
                placement.reset_to(*node);
                self.put(*group, placement);
            }
        }
        self.epoch = self.epoch.saturating_add(1).max(*clock_ms);
        before
    }

    /// Adds voters until the group has enough. Prefers servers that are not `down`, then those that have the
    /// state already, and then those with the fewest replicas.
    fn fill(&self, placement: &mut Placement, servers: &BTreeSet<ServerId>, down: &BTreeSet<ServerId>) {
        while placement.members.len() < placement.replica_count(servers.len()) {
            let free = servers.iter().copied().filter(|server| !placement.has_voter_on(*server));
            let cost = |server: &ServerId| {
                let load = self.loads.get(server).copied().unwrap_or_default();
                (down.contains(server), placement.replica_on(*server).is_none(), load)
            };
            let Some(server) = free.min_by_key(cost) else { return };
            placement.add_voter(server);
        }
    }

    /// Takes a placement out of the table for modification, and updates the derived fields.
    fn take(&mut self, group: GroupId) -> Option<Placement> {
        let placement = self.groups.get(&group)?.clone();
        self.groups.remove_mut(&group);
        self.names.remove_mut(&placement.name);
        let was_converging = self.converging.remove_mut(&group);
        debug_assert_ne!(
            was_converging, placement.is_converged,
            "the set of converging groups is inconsistent"
        );
        for node in placement.replicas() {
            let server = ServerId::of(node);
            let load = self.loads.remove(&server).unwrap_or_default();
            debug_assert!(load > 0, "every replica must be counted in its server's load");
            if load > 1 {
                self.loads.insert(server, load - 1);
            }
        }
        Some(placement)
    }

    fn put(&mut self, group: GroupId, placement: Placement) {
        self.names.insert_mut(placement.name.clone(), group);
        if !placement.is_converged {
            self.converging.insert_mut(group);
        }
        for node in placement.replicas() {
            *self.loads.entry(ServerId::of(node)).or_default() += 1;
        }
        debug_assert!(
            !self.groups.contains_key(&group),
            "a placement must be taken out before it is changed"
        );
        self.groups.insert_mut(group, placement);
    }
}

impl From<StoredTable> for PlacementTable {
    fn from(StoredTable { last, epoch, groups }: StoredTable) -> Self {
        let mut table = Self { last, epoch, ..Self::default() };
        for (group, placement) in groups {
            table.put(group, placement);
        }
        table
    }
}
