//! The interface to a node's storage.
//!
//! The core only reads from storage, through [`Storage`]. The driver persists each [`Ready`](super::Ready)
//! through a [`StorageWriter`]. [`MemStorage`] implements both traits in memory.

#[cfg(feature = "std")]
mod memory;
#[cfg(feature = "std")]
mod saver;
mod snapshot_data;
mod writer;

pub use snapshot_data::SnapshotData;
pub use writer::StorageWriter;
#[cfg(feature = "std")]
pub use {
    memory::MemStorage,
    saver::{SnapshotSaver, WriteSnapshotFn},
    snapshot_data::SnapshotSource,
};

use alloc::boxed::Box;
use core::error::Error;
#[cfg(feature = "std")]
use std::io;

use super::{
    entries::Entries,
    quorum::Membership,
    types::{EntryId, LogIndex, NodeId, Term},
};

/// State that a node must persist in addition to its log (Figure 2, "persistent state").
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HardState {
    /// The latest term the node has seen.
    pub term: Term,
    /// The candidate that the node voted for in `term`.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::vote"))]
    pub vote: Option<NodeId>,
    /// The commit index, which may lag behind the cluster's.
    pub commit: LogIndex,
    /// Whether the node has lost acknowledged entries that the leader has not yet fully retransmitted. Such a
    /// node must not vote, even after a restart.
    pub has_lost_entries: bool,
}

/// An image of the state machine as of some log entry. It replaces the log up to and including that entry
/// (§7).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Snapshot {
    /// The last entry that the snapshot contains.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::snapshot_last"))]
    pub last: EntryId,
    /// The membership as of `last`.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::snapshot_membership"))]
    pub membership: Membership,
    /// The serialized state machine, which is opaque to the core.
    pub data: SnapshotData,
}

/// The stored hard state and snapshot metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RaftState {
    /// The hard state as last written.
    pub hard_state: HardState,
    /// The last index covered by the latest snapshot, or 0 if there is none. The log may retain earlier
    /// entries.
    ///
    /// If the state machine is durable and snapshots are built on demand, set this field to the state
    /// machine's applied index, and set [`Config::applied`](crate::Config::applied) to the same value.
    pub snapshot_index: LogIndex,
    /// The latest snapshot's membership, or the initial members if there is no snapshot. The node replays
    /// later changes from the log.
    pub membership: Membership,
}

/// Read access to the durable log, used by the core.
///
/// The log holds the entries from [`first_index`](Self::first_index) to [`last_index`](Self::last_index);
/// earlier ones were compacted into a snapshot. All methods return immediately, and reflect the writes made
/// so far. The core caches recent entries, so it reads from storage mainly at startup and for followers that
/// are far behind.
///
/// A `Node` calls [`entries`](Self::entries) on another thread if the storage [may
/// block](StorageWriter::may_block). It calls the other methods on its main loop, so they must be
/// fast: return a large snapshot as a streaming [source](SnapshotData) instead of reading it eagerly.
pub trait Storage: Send {
    /// Returns the most recently written hard state, snapshot index and snapshot membership. Called at
    /// startup, and again later to verify that votes were persisted.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the read fails.
    fn initial_state(&self) -> Result<RaftState, StorageError>;

    /// The entries from `first` to `last`: at most `max_bytes` by [`Entry::size`](crate::Entry::size), but at
    /// least one entry.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if `first` is before the first index, [`StorageError::Unavailable`] if it
    /// is after the last index, or [`StorageError::LogTemporarilyUnavailable`] if the entries are being
    /// fetched in the background. Never return an empty result in place of an error.
    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError>;

    /// The term of the entry at `index`. Must also work for the last compacted entry, at `first_index - 1`.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] for earlier entries, and [`StorageError::Unavailable`] after the last
    /// entry of the log.
    fn term(&self, index: LogIndex) -> Result<Term, StorageError>;

    /// The index of the first log entry: 1 in a new log, and never more than the snapshot index plus one.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the read fails.
    fn first_index(&self) -> Result<LogIndex, StorageError>;

    /// The index of the last entry. If the log is empty, this is the index before
    /// [`first_index`](Self::first_index).
    ///
    /// # Errors
    /// [`StorageError::Io`] if the read fails.
    fn last_index(&self) -> Result<LogIndex, StorageError>;

    /// The latest snapshot, if any. Used to restore the state machine at startup, and to catch up followers
    /// that need compacted entries.
    ///
    /// # Errors
    /// [`StorageError::SnapshotTemporarilyUnavailable`] if the snapshot is still being created. A leader
    /// retries later, but a node that needs the snapshot at startup fails with this error.
    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError>;
}

/// Converts errors from an underlying storage library. A boxed [`StorageError`] is unwrapped. Any other error
/// becomes [`StorageError::Other`], which stops the node.
impl From<Box<dyn Error + Send + Sync>> for StorageError {
    fn from(error: Box<dyn Error + Send + Sync>) -> Self {
        error.downcast().map_or_else(Self::Other, |error| *error)
    }
}

/// An error from a storage operation.
///
/// After a [fatal](Self::is_fatal) error from any method, the node must stop. Every other error guarantees
/// that the call had no effect, so return one only if the storage is unchanged and still usable.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The entry was compacted into the snapshot.
    #[error("entry {0} was compacted; read the snapshot instead")]
    Compacted(LogIndex),
    /// The log ends before the entry.
    #[error("the log ends before entry {0}")]
    Unavailable(LogIndex),
    /// The entry is corrupt, and unreadable until the storage repairs it. The core continues without it and
    /// retries later. Storage that cannot repair entries returns [`Io`](Self::Io) instead. If the entry is
    /// compacted before it is applied, the next `Ready` restores the state machine from the stored snapshot.
    #[error("entry {0} is corrupt; retry after it has been repaired")]
    Corrupt(LogIndex),
    /// The entries are being fetched in the background. The core retries after the next tick or after
    /// [`on_entries_fetched`](crate::RawNode::on_entries_fetched). `RawNode::new` cannot retry, and fails
    /// with this error.
    #[error("the entries are still being read; retry later")]
    LogTemporarilyUnavailable,
    /// The snapshot is still being created.
    #[error("the snapshot is not ready yet; retry later")]
    SnapshotTemporarilyUnavailable,
    /// A snapshot could not be saved. The log has not changed, and can still be written.
    #[cfg(feature = "std")]
    #[error("the snapshot was not saved: {0}")]
    SnapshotNotSaved(io::Error),
    /// The disk is full, or the system is out of file descriptors or memory. The call had no effect, no data
    /// was lost, and it can be retried later.
    #[cfg(feature = "std")]
    #[error(
        "the log is out of disk space or another resource ({0}); the node resumes automatically once some \
         is freed"
    )]
    Full(io::Error),
    /// A read or write failed. The node must stop, because acknowledged entries may be unreadable.
    #[cfg(feature = "std")]
    #[error("log I/O error: {0}")]
    Io(io::Error),
    /// Any other fatal error, for example from a database or flash memory. The node must stop.
    #[error("cannot read or write the log: {0}")]
    Other(Box<dyn Error + Send + Sync>),
}

crate::debug_with_message! {
    StorageError: Compacted, Unavailable, Corrupt, LogTemporarilyUnavailable, SnapshotTemporarilyUnavailable,
    #[cfg(feature = "std")] SnapshotNotSaved, #[cfg(feature = "std")] Full, #[cfg(feature = "std")] Io, Other
}

#[cfg(feature = "std")]
impl From<io::Error> for StorageError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl StorageError {
    /// Whether this is `Io` or `Other`, which leave the storage in an unknown state.
    #[must_use]
    pub const fn is_fatal(&self) -> bool {
        #[cfg(feature = "std")]
        if let Self::Io(_) = self {
            return true;
        }
        matches!(self, Self::Other(_))
    }

    /// Whether the same read may succeed later.
    pub(crate) const fn is_temporary(&self) -> bool {
        !self.is_fatal() && !matches!(self, Self::Compacted(_) | Self::Unavailable(_))
    }
}
