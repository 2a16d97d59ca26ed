//! The interface to a node's storage.
//!
//! The core only reads from storage, through [`Storage`]. A [`Ready`](super::Ready) says what has to be
//! written, and the program that drives the node writes it through a [`StorageWriter`]. [`MemStorage`]
//! implements both, in memory.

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

/// What a node must remember across restarts, in addition to its log (Figure 2, "persistent state").
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HardState {
    /// The latest term the node has seen.
    pub term: Term,
    /// The node that it has voted for in that term.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::vote"))]
    pub vote: Option<NodeId>,
    /// The commit index. It may be lower than the true one.
    pub commit: LogIndex,
    /// Whether the node has lost entries that it had acknowledged, and the leader has not sent all of them
    /// again yet. Such a node must not vote, also after a restart.
    pub has_lost_entries: bool,
}

/// The state of the state machine after a certain entry. It replaces all log entries up to that one (§7).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Snapshot {
    /// The last entry that the snapshot contains.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::snapshot_last"))]
    pub last: EntryId,
    /// The membership as of that entry.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::snapshot_membership"))]
    pub membership: Membership,
    /// The state itself. The core does not interpret it.
    pub data: SnapshotData,
}

/// What storage contains beside the log and the data of the snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RaftState {
    /// The hard state as last written.
    pub hard_state: HardState,
    /// The last entry of the latest snapshot, or 0 if there is none. The log may also have kept entries
    /// before it.
    pub snapshot_index: LogIndex,
    /// The membership in that snapshot. If there is none, these are the members with which the storage was
    /// created. The node finds all later changes in the log by itself.
    pub membership: Membership,
}

/// The durable log, as the core reads it.
///
/// The log has the entries from [`first_index`](Self::first_index) to [`last_index`](Self::last_index).
/// Earlier ones were compacted into a snapshot. All methods return at once, with what has been written so
/// far. The core keeps recent entries in memory. So it reads from storage mainly when it starts, and for
/// followers that are far behind.
///
/// A `Node` calls [`entries`](Self::entries) on another thread if the storage
/// [waits for a device](StorageWriter::waits_for_device). Its main loop calls the other methods, so they must
/// be quick: a large snapshot should be a [source](SnapshotData), and not be read at once.
pub trait Storage: Send {
    /// The hard state, and the position and the membership of the snapshot, as last written. The node starts
    /// with them. Later it asks again, to check that its votes were written.
    ///
    /// # Errors
    /// [`StorageError::Io`] if it cannot be read.
    fn initial_state(&self) -> Result<RaftState, StorageError>;

    /// The entries from `first` to `last`: at most `max_bytes`, but at least one entry.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if `first` is before the first entry of the log, and
    /// [`StorageError::Unavailable`] if it is after the last one. An empty result is never returned instead
    /// of an error. [`StorageError::LogTemporarilyUnavailable`] if they are being read in the background.
    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError>;

    /// The term of the entry at `index`. This must also work for the last entry of the snapshot, right before
    /// the first entry of the log.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] for earlier entries, and [`StorageError::Unavailable`] after the last
    /// entry of the log.
    fn term(&self, index: LogIndex) -> Result<Term, StorageError>;

    /// The index of the first entry in the log: 1 in a new log, and at most the one after the snapshot.
    ///
    /// # Errors
    /// [`StorageError::Io`] if it cannot be read.
    fn first_index(&self) -> Result<LogIndex, StorageError>;

    /// The index of the last entry. If the log is empty, this is the index before
    /// [`first_index`](Self::first_index).
    ///
    /// # Errors
    /// [`StorageError::Io`] if it cannot be read.
    fn last_index(&self) -> Result<LogIndex, StorageError>;

    /// The latest snapshot, or `None` if there has never been one. The state machine is restored from it when
    /// the node starts, and a leader sends it to a follower if the log no longer has the entries that the
    /// follower needs.
    ///
    /// # Errors
    /// [`StorageError::SnapshotTemporarilyUnavailable`] if it is still being created. A leader then tries
    /// again later. A node that needs the snapshot to start fails with this error.
    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError>;
}

/// For a storage that is built on a library with errors of its own. A [`StorageError`] in the box comes out
/// unchanged. Any other error becomes [`StorageError::Other`], which stops the node.
impl From<Box<dyn Error + Send + Sync>> for StorageError {
    fn from(error: Box<dyn Error + Send + Sync>) -> Self {
        error.downcast().map_or_else(Self::Other, |error| *error)
    }
}

/// Why a call to storage has failed.
///
/// One rule holds for all methods. After a [fatal](Self::is_fatal) error, the node must stop. Every other
/// error promises that nothing has changed, so return it only if the storage can go on as before the call.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The entry was compacted into the snapshot.
    #[error("entry {0} was compacted into the snapshot: read the snapshot instead")]
    Compacted(LogIndex),
    /// The log ends before the entry.
    #[error("the log ends before entry {0}")]
    Unavailable(LogIndex),
    /// The entry is in the log, but cannot be read until the storage has repaired it. The core goes on
    /// without it, and asks again later. A storage that cannot repair entries returns [`Io`](Self::Io)
    /// instead. If the storage compacts the entry before it was applied, the next `Ready` restores the state
    /// machine from the stored snapshot.
    #[error("entry {0} is damaged: ask again when it is repaired")]
    Corrupt(LogIndex),
    /// The entries are being read in the background. The core asks again after the next tick, or after
    /// [`on_entries_fetched`](crate::RawNode::on_entries_fetched). It cannot wait while it is being created.
    #[error("the entries are still being read: ask again later")]
    LogTemporarilyUnavailable,
    /// The snapshot is still being created.
    #[error("the snapshot is not ready yet: ask again later")]
    SnapshotTemporarilyUnavailable,
    /// A snapshot could not be saved. The log has not changed, and can still be written.
    #[cfg(feature = "std")]
    #[error("the snapshot was not saved: {0}")]
    SnapshotNotSaved(io::Error),
    /// The disk is full, or the operating system has no file descriptors or memory left. Nothing has changed
    /// and nothing is lost, and the same call can be made again later.
    #[cfg(feature = "std")]
    #[error("there is no room to go on with the log: free some, and the node goes on by itself ({0})")]
    Full(io::Error),
    /// Reading or writing has failed. The node must stop, because entries that it has acknowledged may be
    /// unreadable.
    #[cfg(feature = "std")]
    #[error("the log cannot be read or written: stop this node and check its disk ({0})")]
    Io(io::Error),
    /// The same, for an error of another kind, such as that of a database or of flash memory.
    #[error("the log cannot be read or written: stop this node and check its storage ({0})")]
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
    /// Whether this is `Io` or `Other`, after which it is unknown what the storage contains.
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
