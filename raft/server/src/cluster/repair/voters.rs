//! Finds the voters that a leader may have counted to commit a corrupt entry.

use std::collections::BTreeSet;

use crate::{
    consensus::{JointConfig, LogIndex, NodeId, Storage as _, StorageError},
    data_dir::changed_membership,
    log::{DiskReader, internals::LogSummary},
};

/// Batch size for reading entries, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The voters in effect just before an entry.
#[derive(Default)]
pub(super) struct VoterSet {
    /// The voters after applying all earlier membership changes. A leader that committed the entry used
    /// either this configuration or the previous one, and any majorities of the two overlap (thesis §4.1).
    pub(super) voters: JointConfig,
    /// All nodes that have been voters since the last entry known to be committed. Any of them may be the
    /// leader.
    pub(super) nodes: BTreeSet<NodeId>,
}

impl VoterSet {
    /// Replays the membership changes that precede `index`.
    pub(super) fn before(index: u64, reader: &DiskReader, own: &LogSummary) -> Result<Self, StorageError> {
        let mut membership = reader.initial_state()?.membership;
        let mut nodes: BTreeSet<_> = membership.voters.nodes().collect();
        let mut next = LogIndex(own.snapshot).next();
        while next.0 < index {
            for entry in &reader.entries(next, LogIndex(index - 1), CHUNK_BYTES)? {
                next = entry.id.index.next();
                if let Some(changed) = changed_membership(&membership, entry) {
                    membership = changed;
                    nodes.retain(|_| entry.id.index.0 > own.commit);
                    nodes.extend(membership.voters.nodes());
                }
            }
        }
        Ok(Self { voters: membership.voters, nodes })
    }
}
