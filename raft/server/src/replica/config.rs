//! The settings of a replica.

use crate::{consensus::Config, node::Options};

/// The settings of a group's replica. [`GroupBuilder::configure`](crate::server::GroupBuilder::configure)
/// changes them.
///
/// The defaults are the settings of the server's own state, except that a group keeps less of its log,
/// because there may be thousands of groups: 64 KiB in memory ([`Config::max_log_bytes_in_memory`]), and 8
/// MiB on disk until a snapshot replaces it ([`Options::compact_after_bytes`]).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupConfig {
    /// The configuration of Raft. The server chooses the node's id and the random seed itself.
    pub raft: Config,
    /// The options of the node's runtime.
    pub node: Options,
}

impl GroupConfig {
    /// Returns the default settings for named groups, on a server whose main group has these settings.
    pub(crate) fn for_named_group(&self) -> Self {
        let Self { mut raft, mut node } = self.clone();
        raft.max_log_bytes_in_memory = raft.max_log_bytes_in_memory.min(64 << 10);
        node.compact_after_bytes = node.compact_after_bytes.min(8 << 20);
        Self { raft, node }
    }
}
