//! Saves snapshots that are too large to be written between two `Ready`s.

use alloc::{boxed::Box, vec::Vec};
use std::io::{self, Write};

use super::{Snapshot, StorageError};
use crate::{quorum::Membership, types::EntryId};

/// Saves snapshots of the state machine, without changing the log.
pub trait SnapshotSaver: Send {
    /// Durably saves a snapshot whose contents are produced by `write`. The log is unchanged until the result
    /// is passed to [`compact`](super::StorageWriter::compact).
    ///
    /// # Errors
    /// [`StorageError::Full`], [`StorageError::SnapshotNotSaved`], or any error if `write` failed. In these
    /// cases the storage must be unchanged, and the node retries later. Any other
    /// [fatal](StorageError::is_fatal) error stops the node.
    fn save(
        &self,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
    ) -> Result<Snapshot, StorageError>;
}

/// Keeps snapshots in memory.
pub(super) struct MemorySaver;

impl SnapshotSaver for MemorySaver {
    fn save(
        &self,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
    ) -> Result<Snapshot, StorageError> {
        let mut data = Vec::new();
        write(&mut data)?;
        Ok(Snapshot { last, membership, data: data.into() })
    }
}

/// Streams a serialized state machine, avoiding a second copy in memory. Called on a separate thread. If it
/// fails, no snapshot is created and the log is not compacted.
///
/// The function may be called more than once, for example after a dropped connection, and must write the same
/// bytes each time.
pub type WriteSnapshotFn = Box<dyn Fn(&mut dyn Write) -> io::Result<()> + Send>;
