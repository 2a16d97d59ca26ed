//! What servers tell each other before they start, and during an upgrade.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::metadata::{InitialMember, InitialMembers};

/// The state of a server in the bootstrap of a cluster. If it `has_given_up`, it starts only if another server tells it that
/// the cluster exists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// It wants to create a cluster of the servers at these addresses, which include its own.
    Willing { member: InitialMember, addresses: BTreeSet<String>, has_given_up: bool },
    /// It has committed itself to create this cluster, and no other.
    Bound { members: InitialMembers, has_given_up: bool },
    /// This cluster exists, and the server belongs to it.
    Created(InitialMembers),
    /// It is waiting to join an existing cluster.
    Joining,
}

/// The versions of a group's state on one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VersionSupport {
    /// The latest version that its program supports.
    pub(crate) known: u32,
    /// The version that its program must support.
    pub(crate) needed: u32,
}

impl Default for VersionSupport {
    fn default() -> Self {
        Self { known: 1, needed: 1 }
    }
}
