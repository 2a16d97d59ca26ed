//! A copy of the state, and the new cluster that can begin with it.

use std::fmt;

use crate::{
    Options,
    consensus::{
        EntryId, HardState, LogIndex, Membership, NodeId, Ready, Storage as _, StorageError, StorageWriter,
        Term, WriteSnapshotFn,
    },
};

/// A copy of a node's state at one entry of the log, from [`Handle::export`](crate::Handle::export).
///
/// To take it to another machine, store all its fields, and build it again there.
pub struct Export {
    /// The last entry that the state contains.
    pub last: EntryId,
    /// The membership of the cluster as of that entry.
    pub membership: Membership,
    /// The [epoch](Options::epoch) of the cluster.
    pub epoch: u64,
    /// Writes the state in the format that [`StateMachine::restore`](crate::StateMachine::restore) reads.
    /// This may take long, because the node goes on applying commands. The old state stays in memory until
    /// this has finished or is dropped.
    pub write: WriteSnapshotFn,
}

/// Why an export was not [imported](Export::import).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The storage was used before.
    #[error("the storage is not empty: give each node of the new cluster a new one")]
    StorageNotEmpty,
    /// The export contains no entry, or no voter was given.
    #[error("there is no entry or no voter: export from a node that has applied its log, and name a voter")]
    Empty,
    /// This voter has the id 0, or that of a member of the old cluster.
    #[error("{0} cannot be a new voter: choose ids above 0 that the old cluster has never used")]
    OldId(NodeId),
    /// The epoch is not greater than this one of the old cluster.
    #[error("the old cluster has the epoch {0}: give all new nodes a greater `Options::epoch`")]
    OldEpoch(u64),
    /// The state could not be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

quorate_consensus::debug_with_message!(ImportError: StorageNotEmpty, Empty, OldId, OldEpoch, Storage);

impl Export {
    /// Fills empty `storage` for a node of a **new cluster** with these `voters`, which begins with this
    /// state. This is also the way out of a lost majority. All commands after [`last`](Self::last) are lost.
    ///
    /// Import the same export with the same voters for each of them, or begin with one voter and add the
    /// others. Always start them with these `options`. The voters need ids that the old cluster has never
    /// used, so that they refuse the messages of an old node that returns.
    ///
    /// # Errors
    /// [`ImportError`]. The storage is unchanged, unless it has failed.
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
