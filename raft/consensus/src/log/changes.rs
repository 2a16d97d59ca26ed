//! Tracks the membership changes in the log.

use alloc::vec::Vec;

use super::{CHUNK_BYTES, Log, stored_entries};
use crate::{
    error::{NewError, UsageError},
    quorum::{ConfChange, Membership},
    storage::{RaftState, Storage, StorageError},
    types::LogIndex,
};

impl Log {
    /// The index of the latest membership change. May be 0 if the snapshot covers all changes.
    pub(crate) fn latest_change(&self) -> LogIndex {
        self.changes.last().copied().unwrap_or_default()
    }

    /// Whether a membership change is committed but not yet in effect, so this node's voter set is out of
    /// date.
    pub(crate) fn has_unapplied_change(&self) -> bool {
        self.changes.iter().any(|change| self.applying < *change && *change <= self.committed)
    }

    #[cold]
    pub(super) fn record_change(&mut self, index: LogIndex) {
        let first = self.storage.first_index().unwrap_or_default().min(self.applied);
        self.changes.retain(|change| *change >= first);
        self.changes.push(index);
    }

    /// Returns the membership as of the durable entry at `index`, or the `stored` membership if that is
    /// newer.
    pub(crate) fn membership_at<E>(&self, index: LogIndex, stored: RaftState) -> Result<Membership, E>
    where
        E: From<StorageError> + From<UsageError>,
    {
        let mut membership = stored.membership;
        let after_snapshot = stored.snapshot_index.next()..=index;
        for change in self.changes.iter().filter(|change| after_snapshot.contains(change)) {
            for entry in &stored_entries(&*self.storage, *change, *change, CHUNK_BYTES)? {
                // Skip a change that fails here: it also had no effect when it was first applied.
                membership = membership.after_committed(entry)?.result.unwrap_or(membership);
            }
        }
        Ok(membership)
    }
}

/// Returns the indexes of the stored membership changes after `snapshot`, and checks that they can be
/// decoded.
pub(super) fn find_stored(
    storage: &dyn Storage,
    snapshot: LogIndex,
    last: LogIndex,
) -> Result<Vec<LogIndex>, NewError> {
    let mut changes = Vec::new();
    let mut next = snapshot.next();
    while next <= last {
        let entries = stored_entries(storage, next, last, CHUNK_BYTES)?;
        for entry in entries.iter().filter(|entry| entry.is_change()) {
            ConfChange::from_data(entry.data()).ok_or(UsageError::UnreadableChange { id: entry.id })?;
            changes.push(entry.id.index);
        }
        next = entries.last_index().ok_or(StorageError::Unavailable(next))?.next();
    }
    Ok(changes)
}
