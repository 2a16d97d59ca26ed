//! What servers tell each other before they start, and during an upgrade.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    group::GroupId,
    metadata::{InitialMember, InitialMembers},
};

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
    /// It is waiting to join an existing cluster, as a learner or as a voter.
    Joining { store: u64, is_learner: bool },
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

/// The response of a server to another one whose data are damaged.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct SpareVote {
    /// The groups that the responding server leads, and that can continue without the other server.
    pub(crate) spared: Vec<GroupId>,
    /// All groups in which the other server may have a vote, with their names. Only the leader of the main group reports
    /// them.
    pub(crate) held: Option<BTreeMap<GroupId, String>>,
}
