//! Saves snapshots that are too large to be written between two `Ready`s.

use alloc::{boxed::Box, vec::Vec};
use std::io::{self, Write};

use super::{Snapshot, StorageError};
use crate::{quorum::Membership, types::EntryId};

/// Saves snapshots of the state machine, without changing the log.
pub trait SnapshotSaver: Send {
    /// Writes a snapshot to disk, and makes it durable. `write` provides its contents. The snapshot replaces
    /// a part of the log only when [`compact`](super::StorageWriter::compact) is called with the returned
    /// value. Until then, the log stays as it was.
    ///
    /// # Errors
    /// [`StorageError::Full`], [`StorageError::SnapshotNotSaved`], or any error if `write` has failed.
    /// Nothing may have changed then, and the node tries again later. Otherwise, a
    /// [fatal](StorageError::is_fatal) error stops it.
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

/// Writes the state of a state machine, piece by piece, so that it need not be in memory twice. It is called
/// on a separate thread. If it returns an error, no snapshot is created, and the log stays longer.
///
/// It may be called more than once, for example if a connection was interrupted. It must write the same bytes
/// each time.
pub type WriteSnapshotFn = Box<dyn Fn(&mut dyn Write) -> io::Result<()> + Send>;
