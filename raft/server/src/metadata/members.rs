//! The table of a cluster's servers. It gives each server a node id that is never used again, and contains
//! its address and its role: a server is a voter, or a learner that only serves reads.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    OptionalAddress, ServerId,
    initial_members::{InitialMember, InitialMembers},
    placement::PlacementTargets,
};

/// All servers of a cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct MemberTable {
    /// The node id of the next new server. Ids are never used again.
    next: u64,
    /// The servers by their node ids.
    members: BTreeMap<ServerId, Member>,
    /// The node ids of the removed servers by their directory ids. If such a server returns, the others
    /// answer that it was removed.
    removed: BTreeMap<u64, ServerId>,
}

/// A server in the table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The address that it has registered last. It has none if it does not listen, or if another server has
    /// registered it since.
    pub(crate) address: OptionalAddress,
    /// The directory id: the random number that identifies its data directory.
    pub(crate) dir_id: u64,
    pub(crate) state: MemberState,
    /// Its desired role: whether it is a read replica, which has no vote in any group.
    pub(crate) is_learner: bool,
    /// Counts the changes of the desired role. A leader that reports an earlier generation completes nothing.
    pub(crate) generation: u64,
    /// Whether its data are lost, and a new server has taken its place.
    pub(crate) is_lost: bool,
    /// The server that leaves when this one has joined.
    pub(crate) replaces: Option<ServerId>,
    /// The latest versions that its program has reported to support, by the names of the states' types.
    /// Version 1 is left out.
    pub(crate) versions: BTreeMap<String, u32>,
    /// Its [priority](crate::ServerBuilder::leader_priority) as a leader.
    pub(crate) priority: u32,
}

/// The relation of a server to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum MemberState {
    /// It is new, and gets its role when it has caught up.
    #[default]
    Joining,
    /// It is being promoted or demoted, and the group of the metadata may still have it in the other role.
    Changing,
    /// It has its role in the group of the metadata. Each other group follows by itself.
    Active,
    /// It is being removed.
    Leaving,
}

/// A server that asks to be added to the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct NewMember {
    pub(crate) address: OptionalAddress,
    pub(crate) dir_id: u64,
    /// If another server is listed at the address, its data are lost, and it is to be removed.
    pub(crate) takes_over: bool,
    /// Whether it joins as a learner. A server that takes the place of another one gets the role of that one
    /// instead.
    pub(crate) is_learner: bool,
}

/// A command that changes the table. Repeating a command has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    /// Adds a server with a new node id. If its directory id is already listed, updates its address, since
    /// the server may have moved.
    Register(NewMember),
    /// Notes that this node has the role of this [generation](Member::generation), and begins to remove the
    /// one that it replaces.
    MarkConverged { node: ServerId, generation: u64 },
    /// Begins to remove this node from the cluster, if these are still the `voters`. They were checked to be
    /// able to continue without the node, and another removal may have been committed since. Its replicas
    /// avoid the servers that are `down`.
    Decommission { node: ServerId, voters: BTreeSet<ServerId>, down: BTreeSet<ServerId> },
    /// Deletes this node from the table, after it was removed from Raft's membership.
    Remove(ServerId),
    /// Begins to remove this node, unless it has joined meanwhile.
    CancelJoin(ServerId),
    /// Lets the node `new`, if it is still joining, receive the replicas of `old`, and take its place and its
    /// role when it has caught up.
    Replace { old: ServerId, new: ServerId },
    /// Begins to make this learner a voter, if it still has the role of this generation. So a copy of the
    /// command that arrives late does not undo a later change.
    Promote { node: ServerId, generation: u64 },
    /// Like [`Promote`](Self::Promote), but makes a voter a learner. The other fields are those of
    /// [`Decommission`](Self::Decommission).
    Demote { node: ServerId, generation: u64, voters: BTreeSet<ServerId>, down: BTreeSet<ServerId> },
    /// Records the [versions](Member::versions) that the program of this node supports, and its priority.
    ReportProgram { node: ServerId, versions: BTreeMap<String, u32>, priority: u32 },
}

/// The result of a [`MemberChange`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberReply {
    /// The change has been made, by this command or by an earlier one.
    Done,
    /// The server is listed with this node id.
    Registered { node: ServerId },
    /// The server with this node id is listed at the address.
    AddressTaken { by: ServerId },
    /// The server with this directory id was removed from the cluster.
    WasRemoved { node: ServerId },
    /// No server has this node id. For a change of its role, the server may also be joining or leaving.
    NotListed,
    /// The server cannot be removed or demoted, because it is the last voter.
    LastVoter,
    /// The voters are not the expected ones.
    VotersChanged,
}

impl NewMember {
    /// Returns a server that joins as a voter, and takes no other one's place.
    pub(crate) fn new(address: impl Into<OptionalAddress>, dir_id: u64) -> Self {
        Self { address: address.into(), dir_id, takes_over: false, is_learner: false }
    }
}

impl Member {
    fn new(address: OptionalAddress, dir_id: u64, state: MemberState) -> Self {
        Self { address, dir_id, state, ..Self::default() }
    }

    /// Returns whether it is a voter that is not being removed or demoted.
    pub(crate) fn is_voter(&self) -> bool {
        self.state == MemberState::Active && !self.is_learner
    }

    /// Returns whether it becomes a voter when it has caught up.
    pub(crate) const fn awaits_vote(&self) -> bool {
        matches!(self.state, MemberState::Joining | MemberState::Changing) && !self.is_learner
    }

    fn set_role(&mut self, is_learner: bool) {
        if self.is_learner != is_learner {
            self.is_learner = is_learner;
            self.generation += 1;
            if self.state == MemberState::Active {
                self.state = MemberState::Changing;
            }
        }
    }
}

impl MemberTable {
    /// Returns the table with which a cluster begins.
    pub(crate) fn new(initial: &InitialMembers) -> Self {
        let voter = |(node, member): (ServerId, &InitialMember)| {
            (node, Member::new(member.address.as_str().into(), member.dir_id, MemberState::Active))
        };
        let members: BTreeMap<_, _> = initial.nodes().map(voter).collect();
        let next = members.keys().next_back().map_or(1, |last| last.0.saturating_add(1));
        Self { next, members, removed: BTreeMap::new() }
    }

    /// Returns all servers in the order of their node ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ServerId, &Member)> {
        self.members.iter().map(|(node, member)| (*node, member))
    }

    /// Returns the server with this node id.
    pub(crate) fn get(&self, node: ServerId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// Returns the node at `address`.
    pub(crate) fn node_at(&self, address: &str) -> Option<ServerId> {
        let found = self.iter().find(|(_, member)| member.address.is(address));
        found.map(|(node, _)| node)
    }

    /// Returns the server whose directory has this id.
    pub(crate) fn node_of(&self, dir_id: u64) -> Option<ServerId> {
        self.matching(move |member| member.dir_id == dir_id).next()
    }

    /// Returns the servers for which `condition` is true.
    pub(crate) fn matching(&self, condition: impl Fn(&Member) -> bool) -> impl Iterator<Item = ServerId> {
        self.iter().filter(move |(_, member)| condition(member)).map(|(node, _)| node)
    }

    /// Returns the servers that are in this state.
    pub(crate) fn in_state(&self, state: MemberState) -> impl Iterator<Item = ServerId> {
        self.matching(move |member| member.state == state)
    }

    /// Returns the node ids of the voters that are not being removed or demoted.
    pub(crate) fn voters(&self) -> BTreeSet<ServerId> {
        self.matching(Member::is_voter).collect()
    }

    /// Returns the servers that should be learners for good, including those that are joining or being
    /// demoted.
    pub(crate) fn learners(&self) -> impl Iterator<Item = ServerId> {
        self.matching(|member| member.is_learner && member.state != MemberState::Leaving)
    }

    /// Returns the servers that can have replicas.
    pub(super) fn servers(&self) -> PlacementTargets {
        let joining = self.members.iter().filter(|(_, member)| member.awaits_vote());
        // A learner keeps all its replicas until its promotion is complete, because that may be cancelled.
        let learners = self.learners().chain(self.in_state(MemberState::Changing));
        PlacementTargets {
            voters: self.voters(),
            joining: joining.map(|(node, member)| (*node, member.replaces)).collect(),
            learners: learners.collect(),
        }
    }

    /// Returns the nodes that were removed.
    pub(crate) fn removed(&self) -> impl Iterator<Item = ServerId> {
        self.removed.values().copied()
    }

    /// Returns whether the node was removed.
    pub(crate) fn was_removed(&self, node: ServerId) -> bool {
        self.removed().any(|removed| removed == node)
    }

    /// Applies a command.
    pub(crate) fn apply(&mut self, change: MemberChange) -> MemberReply {
        match change {
            MemberChange::Register(new_member) => self.register(new_member),
            MemberChange::MarkConverged { node, generation } => self.mark_converged(node, generation),
            MemberChange::Decommission { voters, .. } | MemberChange::Demote { voters, .. }
                if voters != self.voters() =>
            {
                MemberReply::VotersChanged
            }
            MemberChange::Promote { node, generation } => self.change_role(node, generation, false),
            MemberChange::Demote { node, generation, .. } => self.change_role(node, generation, true),
            MemberChange::Decommission { node, .. } => self.decommission(node),
            MemberChange::Remove(node) => {
                if let Some(member) = self.members.remove(&node) {
                    self.removed.insert(member.dir_id, node);
                }
                MemberReply::Done
            }
            MemberChange::Replace { old, new } => {
                let role = self.members.get(&old).map(|old| old.is_learner);
                if let Some(member) =
                    self.members.get_mut(&new).filter(|member| member.state == MemberState::Joining)
                {
                    member.replaces = Some(old);
                    member.set_role(role.unwrap_or(member.is_learner));
                }
                MemberReply::Done
            }
            MemberChange::ReportProgram { node, versions, priority } => {
                if let Some(member) = self.members.get_mut(&node) {
                    member.versions = versions;
                    member.priority = priority;
                }
                MemberReply::Done
            }
            MemberChange::CancelJoin(node) => match self.members.get(&node) {
                Some(member) if member.state == MemberState::Joining => self.decommission(node),
                _ => MemberReply::Done,
            },
        }
    }

    /// Prepares the table for a restored cluster, whose only server has this node id and this directory id.
    /// Marks the servers of the old cluster as removed.
    pub(super) fn force_new_cluster(&mut self, node: ServerId, dir_id: u64) {
        let gone = std::mem::take(&mut self.members);
        self.removed.extend(gone.into_iter().map(|(node, member)| (member.dir_id, node)));
        // The server gets its address when it is started.
        let member = Member::new(OptionalAddress::NONE, dir_id, MemberState::Active);
        self.members.insert(node, member);
        self.next = self.next.max(node.0.saturating_add(1));
    }

    /// Returns the next free node id. No server ever had this id or a greater one.
    pub(crate) fn free_node(&self) -> u64 {
        self.next
    }

    fn register(&mut self, new_member: NewMember) -> MemberReply {
        let NewMember { address, dir_id, takes_over, mut is_learner } = new_member;
        if let Some(&node) = self.removed.get(&dir_id) {
            return MemberReply::WasRemoved { node };
        }
        // A server that is already listed has its own data, so it replaces no other one.
        let known = self.node_of(dir_id);
        if let Some(by) = address.get().and_then(|address| self.node_at(address))
            && known.is_none()
        {
            let may_take = takes_over && self.can_leave(by);
            let old = match self.members.get_mut(&by) {
                Some(old) if may_take => old,
                _ => return MemberReply::AddressTaken { by },
            };
            old.state = MemberState::Leaving;
            old.is_lost = true;
            is_learner = old.is_learner;
            old.address = OptionalAddress::NONE;
        }
        // A server that is listed at the address has moved too, and will register its new one. If this were
        // refused, servers that swap their addresses would wait for each other.
        for other in self.members.values_mut().filter(|other| other.address == address) {
            other.address = OptionalAddress::NONE;
        }
        let node = known.unwrap_or(ServerId(self.next));
        self.next = self.next.max(node.0.saturating_add(1));
        let new = Member { is_learner, ..Member::new(OptionalAddress::NONE, dir_id, MemberState::Joining) };
        let member = self.members.entry(node).or_insert(new);
        member.address = address;
        member.is_lost = false;
        MemberReply::Registered { node }
    }

    fn mark_converged(&mut self, node: ServerId, generation: u64) -> MemberReply {
        let Some(member) = self.members.get_mut(&node) else { return MemberReply::NotListed };
        if member.state != MemberState::Leaving && member.generation == generation {
            member.state = MemberState::Active;
            if let Some(old) = member.replaces.take() {
                self.decommission(old);
            }
        }
        MemberReply::Done
    }

    fn change_role(&mut self, node: ServerId, generation: u64, is_learner: bool) -> MemberReply {
        match self.members.get(&node).map(|member| (member.state, member.generation)) {
            Some((MemberState::Active | MemberState::Changing, current)) if current == generation => {}
            Some((MemberState::Active | MemberState::Changing, _)) => return MemberReply::Done,
            Some((MemberState::Joining | MemberState::Leaving, _)) | None => return MemberReply::NotListed,
        }
        if is_learner && !self.can_leave(node) {
            return MemberReply::LastVoter;
        }
        // A server that is joining to replace this one must end up with the same role.
        for (id, member) in &mut self.members {
            if *id == node || (member.replaces == Some(node) && member.state == MemberState::Joining) {
                member.set_role(is_learner);
            }
        }
        MemberReply::Done
    }

    fn decommission(&mut self, node: ServerId) -> MemberReply {
        if self.was_removed(node) {
            return MemberReply::Done;
        }
        let can_leave = self.can_leave(node);
        let Some(member) = self.members.get_mut(&node) else { return MemberReply::NotListed };
        if !can_leave {
            return MemberReply::LastVoter;
        }
        member.state = MemberState::Leaving;
        MemberReply::Done
    }

    /// Returns whether another voter remains if `node` is removed or demoted.
    fn can_leave(&self, node: ServerId) -> bool {
        self.members.iter().any(|(other, member)| *other != node && member.is_voter())
    }
}

#[cfg(test)]
mod tests;
