//! Exports a node's state, and bootstraps a new cluster from the export.

use std::{fmt, io::Write};

use crate::{
    Options,
    consensus::{
        EntryId, HardState, LogIndex, Membership, NodeId, Ready, Storage as _, StorageError, StorageWriter,
        Term, WriteSnapshotFn,
    },
    epoch_header,
    util::checked_write::checked_write,
};

/// A copy of a node's state as of one log entry, returned by [`Handle::export`](crate::Handle::export).
///
/// To move an export to another machine, save all its fields and reconstruct it there.
pub struct Export {
    /// The last entry applied to the exported state.
    pub last: EntryId,
    /// The cluster's membership as of `last`.
    pub membership: Membership,
    /// The [epoch](Options::epoch) of the cluster.
    pub epoch: u64,
    /// Writes the state in the format that [`StateMachine::restore`](crate::StateMachine::restore) reads. The
    /// function may safely be slow, because the node keeps applying commands. The old state stays in memory
    /// until the function returns or is dropped.
    pub write: WriteSnapshotFn,
}

/// Why an export was not [imported](Export::import).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The storage was used before.
    #[error("the storage is not empty; use fresh storage for each node of the new cluster")]
    StorageNotEmpty,
    /// The export contains no entry, or no voter was given.
    #[error(
        "the export or the voter list is empty; an import needs at least one applied entry and one voter"
    )]
    Empty,
    /// This voter's ID is 0 or belongs to a member of the old cluster.
    #[error("{0} cannot be a new voter; choose nonzero IDs that the old cluster never used")]
    OldId(NodeId),
    /// The new epoch does not exceed the old cluster's epoch, which this variant holds.
    #[error("the old cluster has epoch {0}; import with a higher `Options::epoch`")]
    OldEpoch(u64),
    /// The state could not be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

quorate_consensus::debug_with_message!(ImportError: StorageNotEmpty, Empty, OldId, OldEpoch, Storage);

impl Export {
    /// Initializes empty `storage` for a node of a **new cluster** that has the given `voters` and starts
    /// from this state. This is also how to recover from a lost majority. All commands after
    /// [`last`](Self::last) are lost.
    ///
    /// Import the same export with the same voter list on every voter, or start with one voter and add the
    /// others. The voters need IDs that the old cluster never used, so that they reject messages from an old
    /// node that comes back. The [epoch](Options::epoch) in `options` must exceed the export's. It is stored
    /// with the state, so the nodes can start with any options.
    ///
    /// # Errors
    /// Returns an [`ImportError`]. The storage is left unchanged unless the error is a storage failure.
    pub fn import(
        self,
        storage: &mut impl StorageWriter,
        voters: &[NodeId],
        options: &Options,
    ) -> Result<(), ImportError> {
        let Self { last, membership, epoch, write } = self;
        if storage.reader().initial_state()?.hard_state.term > Term::ZERO {
            return Err(ImportError::StorageNotEmpty);
        }
        if last.index == LogIndex::ZERO || voters.is_empty() {
            return Err(ImportError::Empty);
        }
        if let Some(old) = voters.iter().find(|voter| voter.0 == 0 || membership.contains(**voter)) {
            return Err(ImportError::OldId(*old));
        }
        if options.epoch <= epoch {
            return Err(ImportError::OldEpoch(epoch));
        }
        let write = Box::new(move |output: &mut dyn Write| checked_write(output, &write));
        let write = epoch_header::prepend(options.epoch, write);
        let snapshot = storage.snapshot_saver().save(last, Membership::of_voters(voters.to_vec()), write)?;
        Ok(storage.write(&Ready {
            snapshot: Some(Box::new(snapshot)),
            hard_state: Some(HardState { term: last.term, commit: last.index, ..HardState::default() }),
            must_sync: true,
            ..Ready::default()
        })?)
    }
}

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last, membership, .. } = self;
        f.debug_struct("Export").field("last", last).field("membership", membership).finish_non_exhaustive()
    }
}
