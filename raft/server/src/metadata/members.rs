//! The member table. It assigns each server a node ID that is never reused, and records its address and role:
//! either a voter, or a learner that only serves reads.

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
    /// The node ID for the next new server. IDs are never reused.
    next: u64,
    members: BTreeMap<ServerId, Member>,
    /// Node IDs of removed servers, keyed by directory ID, so that a returning server can be told that it was
    /// removed.
    removed: BTreeMap<u64, ServerId>,
}

/// A server's entry in the member table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The server's last registered address. Unset if it does not listen, or if another server has since
    /// registered that address.
    pub(crate) address: OptionalAddress,
    /// The random ID of the server's data directory.
    pub(crate) dir_id: u64,
    pub(crate) state: MemberState,
    /// The desired role: true for a read replica, which does not vote in any group.
    pub(crate) is_learner: bool,
    /// Incremented whenever the desired role changes. A leader's report for an earlier generation is ignored.
    pub(crate) generation: u64,
    /// Whether the server lost its data and a new server has taken its place.
    pub(crate) is_lost: bool,
    /// The server to remove once this one has joined.
    pub(crate) replaces: Option<ServerId>,
    /// The latest version that the server's application supports, by state machine type name. Version 1 is
    /// omitted.
    pub(crate) versions: BTreeMap<String, u32>,
    /// The server's [leader priority](crate::ServerBuilder::leader_priority).
    pub(crate) priority: u32,
}

/// A server's membership state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum MemberState {
    /// The server is new, and gets its role once it has caught up.
    #[default]
    Joining,
    /// The server is being promoted or demoted, and may still have its old role in the metadata group.
    Changing,
    /// The server has its desired role in the metadata group. The other groups converge independently.
    Active,
    /// The server is being removed.
    Leaving,
}

/// A server's request to be added to the member table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct NewMember {
    pub(crate) address: OptionalAddress,
    pub(crate) dir_id: u64,
    /// Whether to treat any other server listed at this address as having lost its data, and remove it.
    pub(crate) takes_over: bool,
    /// Whether the server joins as a learner. A replacement server inherits the old server's role instead.
    pub(crate) is_learner: bool,
}

/// A command that changes the member table. All commands are idempotent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    /// Adds a server with a new node ID. If its directory ID is already listed, only updates its address,
    /// since the server may have moved.
    Register(NewMember),
    /// Records that the node has the role of this [generation](Member::generation), and starts removing the
    /// node it replaces.
    MarkConverged { node: ServerId, generation: u64 },
    /// Starts removing the node, provided that the cluster's voters still equal `voters`. The caller has
    /// verified that this set can work without the node, but another removal may have committed since.
    /// Servers that are `down` are avoided when moving the node's replicas.
    Decommission { node: ServerId, voters: BTreeSet<ServerId>, down: BTreeSet<ServerId> },
    /// Deletes the node from the table after its removal from the Raft membership.
    Remove(ServerId),
    /// Starts removing the node, unless its join has completed in the meantime.
    CancelJoin(ServerId),
    /// Marks `new` as the replacement for `old`, provided that `new` is still joining. It then receives the
    /// replicas of `old`, and takes over that server's place and role once it has caught up.
    Replace { old: ServerId, new: ServerId },
    /// Starts promoting a learner, provided that its generation still matches. This keeps a delayed duplicate
    /// from undoing a later change.
    Promote { node: ServerId, generation: u64 },
    /// Like [`Promote`](Self::Promote), but demotes a voter. See [`Decommission`](Self::Decommission) for
    /// `voters` and `down`.
    Demote { node: ServerId, generation: u64, voters: BTreeSet<ServerId>, down: BTreeSet<ServerId> },
    /// Records the node's supported [versions](Member::versions) and its leader priority.
    ReportProgram { node: ServerId, versions: BTreeMap<String, u32>, priority: u32 },
}

/// The result of a [`MemberChange`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberReply {
    /// The change has been made, by this command or by an earlier one.
    Done,
    /// The server is registered under this node ID.
    Registered { node: ServerId },
    /// The address belongs to the server `by`.
    AddressTaken { by: ServerId },
    /// The server with this directory ID was removed from the cluster.
    WasRemoved { node: ServerId },
    /// No server has this node ID. Also returned for a role change if the server is joining or leaving.
    NotListed,
    /// The server cannot be removed or demoted, because it is the last voter.
    LastVoter,
    /// The current voters differ from those in the command.
    VotersChanged,
}

impl NewMember {
    /// Returns a request to join as a voter without replacing another server.
    pub(crate) fn new(address: impl Into<OptionalAddress>, dir_id: u64) -> Self {
        Self { address: address.into(), dir_id, takes_over: false, is_learner: false }
    }
}

impl Member {
    fn new(address: OptionalAddress, dir_id: u64, state: MemberState) -> Self {
        Self { address, dir_id, state, ..Self::default() }
    }

    /// Returns whether the server is a voter that is not being removed or demoted.
    pub(crate) fn is_voter(&self) -> bool {
        self.state == MemberState::Active && !self.is_learner
    }

    /// Returns whether the server will become a voter once it has caught up.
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
    /// Returns the initial member table of a new cluster.
    pub(crate) fn new(initial: &InitialMembers) -> Self {
        let voter = |(node, member): (ServerId, &InitialMember)| {
            (node, Member::new(member.address.as_str().into(), member.dir_id, MemberState::Active))
        };
        let members: BTreeMap<_, _> = initial.nodes().map(voter).collect();
        let next = members.keys().next_back().map_or(1, |last| last.0.saturating_add(1));
        Self { next, members, removed: BTreeMap::new() }
    }

    /// Returns all servers, sorted by node ID.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ServerId, &Member)> {
        self.members.iter().map(|(node, member)| (*node, member))
    }

    pub(crate) fn get(&self, node: ServerId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// Returns the node at `address`.
    pub(crate) fn node_at(&self, address: &str) -> Option<ServerId> {
        let found = self.iter().find(|(_, member)| member.address.is(address));
        found.map(|(node, _)| node)
    }

    /// Returns the server with this directory ID.
    pub(crate) fn node_of(&self, dir_id: u64) -> Option<ServerId> {
        self.matching(move |member| member.dir_id == dir_id).next()
    }

    /// Returns the servers for which `condition` is true.
    pub(crate) fn matching(&self, condition: impl Fn(&Member) -> bool) -> impl Iterator<Item = ServerId> {
        self.iter().filter(move |(_, member)| condition(member)).map(|(node, _)| node)
    }

    pub(crate) fn in_state(&self, state: MemberState) -> impl Iterator<Item = ServerId> {
        self.matching(move |member| member.state == state)
    }

    /// Returns the voters that are not being removed or demoted.
    pub(crate) fn voters(&self) -> BTreeSet<ServerId> {
        self.matching(Member::is_voter).collect()
    }

    /// Returns the permanent learners, including those that are joining or being demoted.
    pub(crate) fn learners(&self) -> impl Iterator<Item = ServerId> {
        self.matching(|member| member.is_learner && member.state != MemberState::Leaving)
    }

    /// Returns the servers that can host replicas.
    pub(super) fn servers(&self) -> PlacementTargets {
        let joining = self.members.iter().filter(|(_, member)| member.awaits_vote());
        // A learner keeps all its replicas until its promotion completes, because the promotion may be
        // canceled.
        let learners = self.learners().chain(self.in_state(MemberState::Changing));
        PlacementTargets {
            voters: self.voters(),
            joining: joining.map(|(node, member)| (*node, member.replaces)).collect(),
            learners: learners.collect(),
        }
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = ServerId> {
        self.removed.values().copied()
    }

    pub(crate) fn was_removed(&self, node: ServerId) -> bool {
        self.removed().any(|removed| removed == node)
    }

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

    /// Resets the table for a restored cluster whose only server is `node`. Marks the old cluster's servers
    /// as removed.
    pub(super) fn force_new_cluster(&mut self, node: ServerId, dir_id: u64) {
        let gone = std::mem::take(&mut self.members);
        self.removed.extend(gone.into_iter().map(|(node, member)| (member.dir_id, node)));
        // The server registers its address when it starts.
        let member = Member::new(OptionalAddress::NONE, dir_id, MemberState::Active);
        self.members.insert(node, member);
        self.next = self.next.max(node.0.saturating_add(1));
    }

    /// Returns the next free node ID. No server ever had this ID or a greater one.
    pub(crate) fn free_node(&self) -> u64 {
        self.next
    }

    fn register(&mut self, new_member: NewMember) -> MemberReply {
        let NewMember { address, dir_id, takes_over, mut is_learner } = new_member;
        if let Some(&node) = self.removed.get(&dir_id) {
            return MemberReply::WasRemoved { node };
        }
        // An already registered server still has its own data, so it does not replace another server.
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
        // Clear the address of any other server listed at this address. That server must have moved too, and
        // will register its new address. Rejecting the request would deadlock two servers that swap
        // addresses.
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
