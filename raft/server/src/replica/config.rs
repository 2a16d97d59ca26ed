//! Replica settings.

use crate::{consensus::Config, node::Options};

/// The settings of a group's replica. Use [`GroupBuilder::configure`](crate::server::GroupBuilder::configure)
/// to change them.
///
/// The defaults are the main group's settings, except that a named group retains less of its log, because
/// there may be thousands of groups: 64 KiB in memory ([`Config::max_log_bytes_in_memory`]), and 8 MiB on
/// disk before compaction ([`Options::compact_after_bytes`]).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupConfig {
    /// The Raft configuration. The server sets the node ID, the election priority and the random seed itself.
    pub raft: Config,
    /// The node's runtime options.
    pub node: Options,
}

impl GroupConfig {
    /// Derives the default settings for named groups from the main group's settings.
    pub(crate) fn for_named_group(&self) -> Self {
        let Self { mut raft, mut node } = self.clone();
        raft.max_log_bytes_in_memory = raft.max_log_bytes_in_memory.min(64 << 10);
        node.compact_after_bytes = node.compact_after_bytes.min(8 << 20);
        Self { raft, node }
    }
}
