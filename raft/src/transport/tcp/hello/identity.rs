//! The identity with which a node introduces itself, as the caller and as the callee.

use std::fmt;

use crate::consensus::NodeId;

/// The identity with which a node introduces itself, as the caller and as the callee.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The id of the cluster. It can be any number, but must be the same on all nodes. It prevents connections between
    /// different clusters when addresses are mixed up.
    pub cluster: u64,
    /// The node's id.
    pub node: NodeId,
    /// A random number that was chosen when the node's storage was created, and is stored there. If a node comes back
    /// with another one, it has lost its data, including votes and entries that it had acknowledged. Its peers then
    /// refuse it.
    ///
    /// Take it from [`DiskStorage::incarnation`](crate::DiskStorage::incarnation). For storage in memory, draw a new
    /// random number whenever you create the storage. **With a constant, nobody notices the loss.**
    pub incarnation: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {:016x} (incarnation {:016x})", self.node, self.cluster, self.incarnation)
    }
}
