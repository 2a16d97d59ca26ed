//! The ids of Raft groups, and of their replicas on the servers of a cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::consensus::NodeId;

/// The id of a Raft group in a cluster. Ids are never reused, not even for a new group with the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The group of a program that runs its own nodes, and has only one.
    pub const DEFAULT: Self = Self(0);

    /// The group in which the servers of a cluster replicate the list of servers and groups. It runs no code
    /// of the user.
    pub const METADATA: Self = Self::DEFAULT;

    /// The group with the state that is passed to `start`. It has a replica on every server.
    pub const MAIN: Self = Self(1);

    /// Returns whether this is neither the metadata nor the main group of a server.
    pub const fn is_named(self) -> bool {
        self.0 > Self::MAIN.0
    }

    /// Returns the server on which a node of this group runs. In group 0, nodes and servers have the same
    /// ids.
    pub const fn server_of(self, node: NodeId) -> NodeId {
        if self.0 == Self::DEFAULT.0 { node } else { server_of(node) }
    }
}

/// The name of the main group, whose state is passed to `start`.
pub const MAIN_NAME: &str = "main";

/// The name of the group [`GroupId::METADATA`] in statuses and messages.
pub const METADATA_NAME: &str = "(metadata)";

/// Names the group with this name for an operator.
pub fn describe_group(name: &str) -> String {
    match name {
        MAIN_NAME => "the main group".to_owned(),
        METADATA_NAME => "the group of the metadata".to_owned(),
        name => format!("the group {name}"),
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

/// The number of low bits in a replica's node id that contain the id of its server.
const SERVER_BITS: u32 = 32;

/// Returns the node id of a group's replica on `server`, if the group had `earlier` replicas there before.
///
/// A replica that is removed from a server and later created there again is a new node. It has lost its vote
/// and its log, so it must not use the old id. The first replica on a server has the id of the server.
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
