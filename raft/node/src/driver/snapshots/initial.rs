//! Records a new node's initial state in an ordinary snapshot, so that a restarted node restores that state, whatever
//! state the application passes to it.
//!
//! The first entry of a log is the first leader's no-op, so the state after that entry is the initial state. A new
//! initial member takes a snapshot there, and the core holds back all later entries until the snapshot is installed or
//! has failed. No client sees the effect of a command before then.
//!
//! A node that joins later also gets the initial state from a snapshot. The membership change that adds it is among
//! the entries that are held back, so it takes effect only after the snapshot has removed the first entry from the
//! log. The leader then cannot send its log from the start, and must send a snapshot.

use crate::{
    Options,
    consensus::{EntryKind, LogIndex, RawNode, Storage, StorageError},
};

/// The entry that the initial snapshot covers.
pub(crate) const FIRST_ENTRY: LogIndex = LogIndex(1);

/// The log is read in chunks of this size until the first command, which is usually the second entry.
const CHUNK_BYTES: usize = 4 << 10;

/// Returns whether snapshots record the initial state. An on-disk state machine keeps its own state.
pub(crate) const fn is_enabled(options: &Options, is_durable: bool) -> bool {
    !options.overrides.is_managed && options.compact_after_bytes < usize::MAX && !is_durable
}

/// Returns whether a starting node is an initial member that has neither a snapshot nor a command.
///
/// A log with commands is not new, even without a snapshot. If the application passed the wrong state, a snapshot
/// would make the mistake permanent.
pub(crate) fn is_new(raw: &RawNode, log: &impl Storage) -> Result<bool, StorageError> {
    if raw.applied() > LogIndex::ZERO || !raw.membership().contains(raw.id()) {
        return Ok(false);
    }
    let last = log.last_index()?;
    let mut next = FIRST_ENTRY;
    while next <= last {
        let entries = log.entries(next, last, CHUNK_BYTES)?;
        if entries.iter().any(|entry| entry.kind() == EntryKind::Normal) {
            return Ok(false);
        }
        next = entries.last_id().ok_or(StorageError::Unavailable(next))?.index.next();
    }
    Ok(true)
}
