//! The file `identity`: which server of which cluster a directory belongs to.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    env,
    metadata::{InitialMembers, MemberInfo},
};

/// The content of the file `identity`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct IdentityFile {
    /// A random number that was chosen when the directory was first used. If a server has another number than
    /// before, it has lost its data.
    pub(crate) dir_id: u64,
    /// When the directory was first used, in milliseconds since 1970.
    pub(crate) created_ms: u64,
    pub(crate) stage: Stage,
    /// The clusters from which this directory was restored, directly or in several steps. The metadata list them
    /// too, but the first start needs them before it opens the log.
    pub(crate) restored_from: BTreeSet<u64>,
}

/// The stages in the life of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It does not belong to a cluster, and has not committed itself to one.
    New,
    /// It has committed itself to create this cluster, and no other.
    Prepared(InitialMembers),
    /// It belongs to a cluster.
    Member {
        info: MemberInfo,
        /// The id of its log. `None` until the log was created.
        log: Option<u64>,
    },
    /// It was removed from its cluster.
    Removed,
}

impl IdentityFile {
    /// Returns the identity of a new directory.
    pub(super) fn new() -> Self {
        Self {
            dir_id: env::random_u64(),
            created_ms: env::unix_millis(),
            stage: Stage::New,
            restored_from: BTreeSet::new(),
        }
    }
}
