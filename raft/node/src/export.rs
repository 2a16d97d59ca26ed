//! Exports a node's state, and bootstraps a new cluster from the export.

use std::{fmt, io::Write};

use crate::{
    Options,
    consensus::{
        ChangeStep, ConfChange, Entries, Entry, EntryId, EntryKind, HardState, LogIndex, Membership, NodeId,
        Ready, Storage, StorageError, StorageWriter, Term, WriteSnapshotFn,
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

/// Why an export was not [imported](Export::import) or [recovered](Export::recover).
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
    /// The survivor's log does not contain the export's last entry, which this variant holds.
    #[error(
        "the survivor's log does not contain the export's last entry {0}; take a new export on the survivor"
    )]
    NotInLog(EntryId),
    /// The state could not be written, or the survivor's log could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

quorate_consensus::debug_with_message!(ImportError: StorageNotEmpty, Empty, OldId, OldEpoch, NotInLog, Storage);

impl Export {
    /// Initializes empty `storage` for a node of a **new cluster** that has the given `voters` and starts
    /// from this state, as when restoring a backup. To keep the commands after [`last`](Self::last) when a
    /// majority is lost, use [`recover`](Self::recover) instead.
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
        self.initialize(Vec::new(), storage, voters, options)
    }

    /// Like [`import`](Self::import), but also carries over the entries after [`last`](Self::last) from the log
    /// of a `survivor` of the old cluster, except for their membership changes. Use this when a majority is lost.
    ///
    /// Stop all old nodes first, and choose the survivor whose last entry has the highest term, and then the
    /// highest index. The survivor cannot know which of its last entries were acknowledged, so the new cluster
    /// applies them all. Commands that reached only the lost nodes are lost.
    ///
    /// # Errors
    /// Returns an [`ImportError`]. The storage is left unchanged unless the error is a storage failure.
    pub fn recover(
        mut self,
        survivor: &impl Storage,
        storage: &mut impl StorageWriter,
        voters: &[NodeId],
        options: &Options,
    ) -> Result<(), ImportError> {
        let mut tail = entries_after(survivor, self.last)?;
        for entry in tail.iter_mut().filter(|entry| entry.kind() == EntryKind::ConfChange) {
            for step in ConfChange::from_data(entry.data()).unwrap_or_default().steps {
                let (ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) | ChangeStep::Remove(node)) =
                    step;
                if voters.contains(&node) {
                    return Err(ImportError::OldId(node));
                }
            }
            *entry = Entry::noop(entry.id);
        }
        // A snapshot must cover an entry. If the survivor has applied none, the first leader's no-op will do.
        if self.last == EntryId::ZERO && tail.first().is_some_and(|first| first.kind() == EntryKind::Noop) {
            self.last = tail.remove(0).id;
        }
        self.initialize(tail, storage, voters, options)
    }

    /// Stores this state as a snapshot, followed by the committed entries `tail`. One atomic write stores both, so
    /// that a crash cannot leave a node that starts without the tail.
    fn initialize(
        self,
        tail: Vec<Entry>,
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
        let end = tail.last().map_or(last, |entry| entry.id);
        let mut entries = Vec::new();
        if !tail.is_empty() {
            entries.push(Entries::try_from(tail).map_err(|error| StorageError::Other(error.into()))?);
        }
        let write = Box::new(move |output: &mut dyn Write| checked_write(output, &write));
        let write = epoch_header::prepend(options.epoch, write);
        let snapshot = storage.snapshot_saver().save(last, Membership::of_voters(voters.to_vec()), write)?;
        Ok(storage.write(&Ready {
            snapshot: Some(Box::new(snapshot)),
            entries,
            hard_state: Some(HardState { term: end.term, commit: end.index, ..HardState::default() }),
            must_sync: true,
            ..Ready::default()
        })?)
    }
}

/// Returns all entries that follow `last` in `log`.
fn entries_after(log: &impl Storage, last: EntryId) -> Result<Vec<Entry>, ImportError> {
    let end = log.last_index()?;
    let is_in_range = last.index.next() >= log.first_index()? && last.index <= end;
    if !is_in_range || log.term(last.index)? != last.term {
        return Err(ImportError::NotInLog(last));
    }
    let mut entries = Vec::new();
    let mut next = last.index.next();
    while next <= end {
        let read = log.entries(next, end, usize::MAX)?;
        next = read.last_id().ok_or(StorageError::Unavailable(next))?.index.next();
        entries.extend(read.iter().cloned());
    }
    Ok(entries)
}

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last, membership, .. } = self;
        f.debug_struct("Export").field("last", last).field("membership", membership).finish_non_exhaustive()
    }
}
