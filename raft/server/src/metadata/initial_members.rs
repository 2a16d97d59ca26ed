//! A cluster's initial members, and the information a server needs to start as a member.

use std::collections::{BTreeMap, BTreeSet};

use blake2::{Blake2s256, Digest as _};
use serde::{Deserialize, Serialize};

use super::{OptionalAddress, ServerId};
use crate::{consensus::Membership, state::InitialState, util::codec};

/// One of the servers that bootstrap a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct InitialMember {
    /// The address at which peers reach the server.
    pub(crate) address: String,
    /// The random ID chosen when the server's directory was first used.
    #[serde(rename = "store")]
    pub(crate) dir_id: u64,
    /// When the directory was first used, in milliseconds since 1970.
    pub(crate) created_ms: u64,
}

/// All servers that bootstrap a cluster. **The cluster ID is a hash of this struct's encoding**, which therefore must
/// never change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct InitialMembers {
    /// The first member's node ID. This is 1, except in a restored cluster, whose server must not be mistaken
    /// for a server of the old cluster.
    pub(crate) first_node: ServerId,
    /// Sorted by address.
    pub(crate) members: Vec<InitialMember>,
    #[serde(default, skip_serializing_if = "Nonce::is_absent")]
    pub(crate) nonce: Nonce,
}

/// A number that gives the copies of a restored directory different cluster IDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Option<u64>", into = "Option<u64>")]
pub(crate) enum Nonce {
    /// The cluster was created without a nonce, and never gets one. The field is left out of hashes and messages.
    #[default]
    Absent,
    /// The cluster was restored, and draws a random nonce at its first start.
    Pending,
    /// Servers that bootstrap a cluster all use 0.
    Drawn(u64),
}

impl Nonce {
    fn is_absent(&self) -> bool {
        *self == Self::Absent
    }
}

impl From<Option<u64>> for Nonce {
    fn from(number: Option<u64>) -> Self {
        number.map_or(Self::Pending, Self::Drawn)
    }
}

impl From<Nonce> for Option<u64> {
    fn from(nonce: Nonce) -> Self {
        match nonce {
            Nonce::Absent | Nonce::Pending => None,
            Nonce::Drawn(number) => Some(number),
        }
    }
}

impl InitialMembers {
    /// Sorts the members. Returns `None` if two have the same address, or if there are none.
    pub(crate) fn new(members: impl IntoIterator<Item = InitialMember>) -> Option<Self> {
        let mut members: Vec<_> = members.into_iter().collect();
        members.sort_by(|one, other| one.address.cmp(&other.address));
        let are_different = members.windows(2).all(|pair| pair[0].address != pair[1].address);
        if members.is_empty() || !are_different {
            return None;
        }
        Some(Self { first_node: ServerId(1), members, nonce: Nonce::Drawn(0) })
    }

    /// Returns the single-server member set of a restored cluster, with ID `node`.
    pub(crate) fn single(node: ServerId, member: InitialMember) -> Self {
        Self { first_node: node, members: vec![member], nonce: Nonce::Pending }
    }

    /// Returns the cluster ID.
    pub(crate) fn cluster(&self) -> u64 {
        let hash: [u8; 32] = Blake2s256::digest(codec::encode(self)).into();
        let first = hash.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        // 0 means that there is no cluster.
        first.max(1)
    }

    /// Returns the members with their node IDs.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (ServerId, &InitialMember)> {
        (0..).map(|offset| ServerId(self.first_node.0.saturating_add(offset))).zip(&self.members)
    }

    /// Returns the addresses of the members, in ascending order.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.members.iter().map(|member| &member.address)
    }

    /// Returns the initial membership of the metadata and main groups.
    pub(crate) fn membership(&self) -> Membership {
        Membership::of_voters(self.nodes().map(|(node, _)| node.node_id()))
    }

    /// Returns the initial epoch of the main group's fencing tokens, which is the cluster's creation time.
    pub(crate) fn epoch(&self) -> u64 {
        self.members.iter().map(|member| member.created_ms).max().unwrap_or_default()
    }

    /// Returns the node ID of the server with this directory ID.
    pub(crate) fn node_of(&self, dir_id: u64) -> Option<ServerId> {
        self.nodes().find(|(_, member)| member.dir_id == dir_id).map(|(node, _)| node)
    }

    /// Returns whether `server` created the cluster by itself.
    pub(crate) fn is_only(&self, server: ServerId) -> bool {
        self.members.len() == 1 && server == self.first_node
    }

    /// Returns the member at this address.
    pub(crate) fn at(&self, address: &str) -> Option<&InitialMember> {
        self.members.iter().find(|member| member.address == address)
    }
}

/// The information a server needs to start as a cluster member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MemberInfo {
    pub(crate) node: ServerId,
    pub(crate) initial_members: InitialMembers,
    /// Current server addresses, keyed by node ID.
    pub(crate) addresses: BTreeMap<ServerId, OptionalAddress>,
    /// Main group commands that were skipped before this server joined. Needed because its main replica
    /// starts before the metadata arrives.
    pub(crate) skipped: BTreeSet<u64>,
    /// The main group's initial state. `None` until the first start of a directory that was imported or
    /// restored from a backup.
    pub(crate) initial_state: Option<InitialState>,
    /// Whether the cluster has ever had a server other than this one.
    pub(crate) has_had_peers: bool,
}

impl MemberInfo {
    /// Returns the startup information for the initial member with this directory ID.
    pub(crate) fn of_initial_member(
        initial_members: InitialMembers,
        dir_id: u64,
        initial_state: Option<InitialState>,
    ) -> Self {
        let addresses = initial_members.nodes().map(|(node, member)| (node, member.address.as_str().into()));
        let node = initial_members.node_of(dir_id).unwrap_or_default();
        Self {
            node,
            addresses: addresses.collect(),
            has_had_peers: !initial_members.is_only(node),
            initial_members,
            skipped: BTreeSet::new(),
            initial_state,
        }
    }

    pub(crate) fn cluster(&self) -> u64 {
        self.initial_members.cluster()
    }
}
