//! The `identity` file, which records the server and cluster that a directory belongs to.

mod format;

use std::collections::BTreeSet;

use crate::{
    env,
    metadata::{InitialMembers, MemberInfo},
    state::InitialState,
};

/// Contents of the `identity` file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct IdentityFile {
    /// A random ID chosen when the directory was first used. If a server's directory ID changes, it has lost
    /// its data.
    pub(crate) dir_id: u64,
    /// When the directory was first used, in milliseconds since 1970.
    pub(crate) created_ms: u64,
    pub(crate) stage: Stage,
    /// The clusters from which this directory was restored, directly or transitively. The metadata lists them
    /// too, but the first startup needs them before opening the log.
    pub(crate) restored_from: BTreeSet<u64>,
}

/// A server's lifecycle stage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The server neither belongs to a cluster nor is prepared to create one.
    New,
    /// The server has promised to create this cluster and no other, with this initial state or an equal one.
    Prepared(InitialMembers, InitialState),
    /// The server belongs to a cluster.
    Member {
        info: MemberInfo,
        /// The log's ID, or `None` until the log is created.
        log: Option<u64>,
    },
    /// The server was removed from its cluster.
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
