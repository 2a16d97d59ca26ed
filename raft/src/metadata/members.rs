//! The table of a cluster's servers. It gives each server a node id that is never used again, and contains its address.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    initial_members::{InitialMember, InitialMembers},
    placement::PlacementTargets,
};
use crate::consensus::NodeId;

/// All servers of a cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct MemberTable {
    /// The node id of the next new server. Ids are never used again.
    next: u64,
    /// The servers by their node ids.
    members: BTreeMap<u64, Member>,
    /// The node ids of the removed servers by their stores. If such a server returns, it is told that it was removed.
    removed: BTreeMap<u64, u64>,
}

/// A server in the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The address at which the others reach it. Empty if they cannot.
    pub(crate) address: String,
    /// The random number that identifies its data directory.
    pub(crate) store: u64,
    pub(crate) state: MemberState,
    /// The server that leaves when this one has joined.
    replaces: Option<u64>,
}

/// The relation of a server to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberState {
    /// It becomes a voter when its replicas of all groups have caught up.
    Joining,
    /// It is a voter.
    Voter,
    /// It is being removed.
    Leaving,
}

/// A server that asks to be added to the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct NewMember {
    pub(crate) address: String,
    pub(crate) store: u64,
    /// If another server is listed at the address, its data are lost, and it is to be removed.
    pub(crate) takes_over: bool,
}

/// A command that changes the table. Repeating a command has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    /// Adds a server with a new node id. If its store is already listed, updates its address, since the server may have
    /// moved.
    Register(NewMember),
    /// Notes that this node has become a voter, and begins to remove the one that it replaces.
    Admit(u64),
    /// Begins to remove this node from the cluster, if these are still the `voters`. They were checked to be able to continue
    /// without the node, and another removal may have been committed since. Its replicas avoid the servers that are `down`.
    Dismiss { node: u64, voters: BTreeSet<u64>, down: BTreeSet<u64> },
    /// Deletes this node from the table, after it was removed from Raft's membership.
    Forget(u64),
    /// Begins to remove this node, unless it has become a voter meanwhile.
    CancelJoin(u64),
    /// Lets the node `new`, if it is still joining, receive the replicas of `old`, and take its place when it has caught up.
    Replace { old: u64, new: u64 },
}

/// The result of a [`MemberChange`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberReply {
    /// The change has been made, by this command or by an earlier one.
    Done,
    /// The server is listed with this node id.
    Registered { node: u64 },
    /// The server with this node id is listed at the address.
    AddressTaken { by: u64 },
    /// The server with this store was removed from the cluster.
    WasRemoved { node: u64 },
    /// No server has this node id.
    NotListed,
    /// The server cannot be removed, because it is the last member.
    LastMember,
    /// The voters are not the expected ones.
    VotersChanged,
}

impl Member {
    const fn new(address: String, store: u64, state: MemberState) -> Self {
        Self { address, store, state, replaces: None }
    }
}

impl MemberTable {
    /// Returns the table with which a cluster begins.
    pub(crate) fn new(initial: &InitialMembers) -> Self {
        let voter = |(node, member): (NodeId, &InitialMember)| {
            (node.0, Member::new(member.address.clone(), member.store, MemberState::Voter))
        };
        let members: BTreeMap<_, _> = initial.nodes().map(voter).collect();
        let next = members.keys().next_back().map_or(1, |last| last.saturating_add(1));
        Self { next, members, removed: BTreeMap::new() }
    }

    /// Returns all servers in the order of their node ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().map(|(node, member)| (NodeId(*node), member))
    }

    /// Returns the server with this node id.
    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node.0)
    }

    /// Returns the node at `address`.
    pub(crate) fn node_at(&self, address: &str) -> Option<NodeId> {
        let found = self.iter().find(|(_, member)| !address.is_empty() && member.address == address);
        found.map(|(node, _)| node)
    }

    /// Returns the servers that are in this state.
    pub(crate) fn in_state(&self, state: MemberState) -> impl Iterator<Item = NodeId> {
        self.iter().filter(move |(_, member)| member.state == state).map(|(node, _)| node)
    }

    /// Returns the node ids of the voters that are not being removed.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.in_state(MemberState::Voter).map(|node| node.0).collect()
    }

    /// Returns the servers that can have replicas of named groups.
    pub(super) fn servers(&self) -> PlacementTargets {
        let joining = self.members.iter().filter(|(_, member)| member.state == MemberState::Joining);
        PlacementTargets {
            voters: self.voters(),
            joining: joining.map(|(node, member)| (*node, member.replaces)).collect(),
        }
    }

    /// Returns the address of each server by its node id.
    pub(crate) fn addresses(&self) -> BTreeMap<u64, String> {
        self.members.iter().map(|(node, member)| (*node, member.address.clone())).collect()
    }

    /// Returns the nodes that were removed.
    pub(crate) fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed.values().copied().map(NodeId)
    }

    /// Returns whether the node was removed.
    pub(crate) fn was_removed(&self, node: NodeId) -> bool {
        self.removed().any(|removed| removed == node)
    }

    /// Applies a command.
    pub(crate) fn apply(&mut self, change: MemberChange) -> MemberReply {
        match change {
            MemberChange::Register(new_member) => self.register(new_member),
            MemberChange::Admit(node) => match self.members.get_mut(&node) {
                Some(member) if member.state == MemberState::Joining => {
                    member.state = MemberState::Voter;
                    if let Some(old) = member.replaces.take() {
                        self.dismiss(old);
                    }
                    MemberReply::Done
                }
                Some(_) => MemberReply::Done,
                None => MemberReply::NotListed,
            },
            MemberChange::Dismiss { voters, .. } if voters != self.voters() => MemberReply::VotersChanged,
            MemberChange::Dismiss { node, .. } => self.dismiss(node),
            MemberChange::Forget(node) => {
                if let Some(member) = self.members.remove(&node) {
                    self.removed.insert(member.store, node);
                }
                MemberReply::Done
            }
            MemberChange::Replace { old, new } => {
                if let Some(member) =
                    self.members.get_mut(&new).filter(|member| member.state == MemberState::Joining)
                {
                    member.replaces = Some(old);
                }
                MemberReply::Done
            }
            MemberChange::CancelJoin(node) => match self.members.get(&node) {
                Some(member) if member.state == MemberState::Joining => self.dismiss(node),
                _ => MemberReply::Done,
            },
        }
    }

    /// Prepares the table for a restored cluster, whose only server has this node id and this store. Marks the servers of
    /// the old cluster as removed.
    pub(super) fn supersede(&mut self, node: u64, store: u64) {
        let gone = std::mem::take(&mut self.members);
        self.removed.extend(gone.into_iter().map(|(node, member)| (member.store, node)));
        // The server gets its address when it is started.
        let member = Member::new(String::new(), store, MemberState::Voter);
        self.members.insert(node, member);
        self.next = self.next.max(node.saturating_add(1));
    }

    /// Returns the next free node id. No server ever had this id or a greater one.
    pub(crate) fn free_node(&self) -> u64 {
        self.next
    }

    fn register(&mut self, new_member: NewMember) -> MemberReply {
        let NewMember { address, store, takes_over } = new_member;
        if let Some(&node) = self.removed.get(&store) {
            return MemberReply::WasRemoved { node };
        }
        let known = self.members.iter().find(|(_, member)| member.store == store).map(|(node, _)| *node);
        let holder = self.node_at(&address).map(|node| node.0).filter(|holder| Some(*holder) != known);
        if let Some(by) = holder {
            // A server that is already listed has its own data, so it cannot replace another one.
            let may_take = takes_over && known.is_none() && self.can_leave(by);
            if !may_take {
                return MemberReply::AddressTaken { by };
            }
            if let Some(member) = self.members.get_mut(&by) {
                member.state = MemberState::Leaving;
                // Other servers must not connect to the new server under the id of the old one.
                member.address.clear();
            }
        }
        let node = known.unwrap_or(self.next);
        self.next = self.next.max(node.saturating_add(1));
        let new = Member::new(String::new(), store, MemberState::Joining);
        self.members.entry(node).or_insert(new).address = address;
        MemberReply::Registered { node }
    }

    fn dismiss(&mut self, node: u64) -> MemberReply {
        if self.was_removed(NodeId(node)) {
            return MemberReply::Done;
        }
        if !self.members.contains_key(&node) {
            return MemberReply::NotListed;
        }
        if !self.can_leave(node) {
            return MemberReply::LastMember;
        }
        if let Some(member) = self.members.get_mut(&node) {
            member.state = MemberState::Leaving;
        }
        MemberReply::Done
    }

    /// Returns whether another member remains if `node` is removed.
    fn can_leave(&self, node: u64) -> bool {
        self.members.iter().any(|(other, member)| *other != node && member.state == MemberState::Voter)
    }
}

#[cfg(test)]
mod tests;
