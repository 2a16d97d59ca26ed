//! Replica settings.

use crate::node::GroupConfig;

/// Derives the default settings for named groups from the main group's settings.
pub(crate) fn named_group_config(main: &GroupConfig) -> GroupConfig {
    let GroupConfig { mut raft, mut node } = main.clone();
    raft.max_log_bytes_in_memory = raft.max_log_bytes_in_memory.min(64 << 10);
    node.compact_after_bytes = node.compact_after_bytes.min(8 << 20);
    GroupConfig { raft, node }
}
