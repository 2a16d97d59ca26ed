//! The id of a server, as opposed to the id of one of its replicas.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{consensus::NodeId, group::server_of};

/// The id of a server. It is encoded and displayed like a [`NodeId`].
///
/// A group's first replica on a server has the same number as the server, but later replicas there do not.
/// With a single type for both, a mix-up would show only after a replica has returned to a server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ServerId(pub(crate) u64);

impl ServerId {
    /// Returns the server on which a replica runs. This also reverses [`node_id`](Self::node_id).
    pub(crate) const fn of(replica: NodeId) -> Self {
        Self(server_of(replica).0)
    }

    /// Returns the server's node in the group of the metadata. Public types and the transport name the server
    /// by it.
    pub(crate) const fn node_id(self) -> NodeId {
        NodeId(self.0)
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node_id().fmt(f)
    }
}
