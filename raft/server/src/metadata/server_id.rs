//! Server IDs, as opposed to replica IDs.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{consensus::NodeId, group::server_of};

/// A server's ID, encoded and displayed like a [`NodeId`].
///
/// A group's first replica on a server has the same numeric ID as the server, but later ones do not. With a
/// single type for both, a mix-up would go unnoticed until a replica moved back to a server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ServerId(pub(crate) u64);

impl ServerId {
    /// Returns the server that hosts a replica. Also the inverse of [`node_id`](Self::node_id).
    pub(crate) const fn of(replica: NodeId) -> Self {
        Self(server_of(replica).0)
    }

    /// Returns the server's node ID in the metadata group. Public types and the transport use it to identify
    /// the server.
    pub(crate) const fn node_id(self) -> NodeId {
        NodeId(self.0)
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node_id().fmt(f)
    }
}
