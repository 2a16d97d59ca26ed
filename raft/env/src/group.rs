//! IDs of Raft groups and their replicas.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{consensus::NodeId, util::text::escape};

/// The ID of a Raft group in a cluster. IDs are never reused, even for a new group with the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The group ID for applications that run their own nodes with a single group.
    pub const DEFAULT: Self = Self(0);

    /// The group that replicates the cluster's list of servers and groups. It runs no application code.
    pub const METADATA: Self = Self::DEFAULT;

    /// The group that runs the state machine passed to `start`. It has a replica on every server.
    pub const MAIN: Self = Self(1);

    /// Returns whether this is neither the metadata group nor the main group.
    pub const fn is_named(self) -> bool {
        self.0 > Self::MAIN.0
    }

    /// Returns the server that hosts a node of this group. In group 0, node IDs equal server IDs.
    pub const fn server_of(self, node: NodeId) -> NodeId {
        if self.0 == Self::DEFAULT.0 { node } else { server_of(node) }
    }
}

/// The name of the main group, whose state machine is passed to `start`.
pub const MAIN_NAME: &str = "main";

/// The name of [`GroupId::METADATA`] in status output and messages.
pub const METADATA_NAME: &str = "(metadata)";

/// Formats a group name for operator-facing messages.
pub fn describe_group(name: &str) -> String {
    match name {
        MAIN_NAME => "the main group".to_owned(),
        METADATA_NAME => "the metadata group".to_owned(),
        name => format!("the group {}", escape(name)),
    }
}

/// Returns the text that ends a message about a group. It is empty for the main group and for the server as a whole.
pub fn group_suffix(name: Option<&str>) -> String {
    match name {
        None | Some(MAIN_NAME) => String::new(),
        Some(METADATA_NAME) => format!(" {METADATA_NAME}"),
        Some(name) => format!(" (group {name})"),
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

/// The number of low bits in a replica's node ID that hold its server ID.
const SERVER_BITS: u32 = 32;

/// Returns the node ID of a group's replica on `server`. `earlier` is the number of replicas the group
/// previously had on that server.
///
/// A replica that is removed from a server and later recreated there is a new node. It has lost its vote and
/// its log, so it must not reuse the old ID. The first replica on a server uses the server's ID.
pub const fn replica_on(server: NodeId, earlier: u32) -> NodeId {
    NodeId(server.0 | (earlier as u64) << SERVER_BITS)
}

/// Returns the server on which a replica runs.
pub const fn server_of(replica: NodeId) -> NodeId {
    NodeId(replica.0 & ((1 << SERVER_BITS) - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recreated_replica_gets_a_new_node_id_on_the_same_server() {
        let lives = [0, 1, u32::MAX].map(|earlier| replica_on(NodeId(3), earlier));
        assert_eq!(lives[0], NodeId(3));
        assert!(lives[0] != lives[1] && lives[1] != lives[2]);
        assert_eq!(lives.map(server_of), [NodeId(3); 3]);
    }
}
