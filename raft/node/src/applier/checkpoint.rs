//! Checks that an on-disk state machine, such as one backed by a database, is consistent with the log.
//!
//! An on-disk state machine persists metadata with its state that records which log entries it has applied.
//! On log compaction, the storage saves a **checkpoint marker** instead of a snapshot. The marker records
//! that the state machine has synced everything up to the marker's entry.
//!
//! The state machine commits after each batch, but a crash may roll back the commits since its last sync. A
//! checkpoint marker is written only once a sync that started after its entry has completed, so the state is
//! never behind the marker, even after a crash. If it is, the data was lost or replaced by an older copy, and
//! the node must not start.
//!
//! The state is never ahead of the log either, because an entry is applied only once it is committed and
//! durable in the local log. The exception is a log that lost entries to corruption. The node does not apply
//! those entries again when the leader retransmits them, and does not snapshot or export its state until they
//! are back in the log.

use std::{
    io::{self, Read},
    sync::Arc,
};

use bytes::Buf as _;

use super::{Applier, syncer::SyncEnd};
use crate::{
    StateError, StateMachine,
    consensus::{EntryId, LogIndex, NewError, Snapshot, Storage, StorageError, WriteSnapshotFn},
    error::StartError,
};

/// Contents of a checkpoint marker. If the marker's entry is not a command, the index of the last command may
/// follow.
const CHECKPOINT_MARKER: &[u8] = b"quorate: the state machine keeps its state durably by itself";

/// Returns a writer for the checkpoint marker at `last`, given a state machine that has synced up to `seen`.
/// If `sync` runs in the background, the writer waits for it and propagates its error.
pub(super) fn checkpoint_marker(
    last: LogIndex,
    seen: LogIndex,
    sync: Option<Arc<SyncEnd>>,
) -> WriteSnapshotFn {
    let mut marker = CHECKPOINT_MARKER.to_vec();
    if seen < last {
        marker.extend(seen.0.to_be_bytes());
    }
    Box::new(move |output| {
        if let Some(sync) = &sync {
            sync.wait().map_err(io::Error::other)?;
        }
        output.write_all(&marker)
    })
}

/// If `snapshot` is a checkpoint marker, returns the index up to which it records the state machine as
/// synced.
pub fn checkpoint_index(snapshot: &Snapshot) -> io::Result<Option<LogIndex>> {
    // Do not read a real snapshot, which may be large.
    let index_bytes = snapshot.data.size().checked_sub(CHECKPOINT_MARKER.len() as u64);
    if !matches!(index_bytes, Some(0 | 8)) {
        return Ok(None);
    }
    let mut contents = Vec::new();
    snapshot.data.open()?.read_to_end(&mut contents)?;
    let Some(mut rest) = contents.strip_prefix(CHECKPOINT_MARKER) else { return Ok(None) };
    Ok(Some(rest.try_get_u64().map_or(snapshot.last.index, LogIndex)))
}

impl<S: StateMachine> Applier<S> {
    /// Recovers the state machine at startup from its own persisted state, or from `snapshot` if that is
    /// newer. Advances `applied` to the last entry that need not be replayed.
    pub(crate) fn recover(
        &mut self,
        log: &dyn Storage,
        mut snapshot: Option<Snapshot>,
        applied: &mut LogIndex,
    ) -> Result<(), StartError> {
        if let Some(snapshot) = &mut snapshot {
            self.take_epoch_header(&mut snapshot.data)?;
        }
        let stored = self.state_machine.recover().map_err(StateError::new)?;
        self.is_durable = stored.is_some();
        self.applied_id = stored.unwrap_or_default();
        self.last_seen = self.applied_id.index;
        match snapshot.filter(|snapshot| snapshot.last.index > self.last_seen) {
            Some(snapshot) => match checkpoint_index(&snapshot).map_err(StorageError::Io)? {
                Some(synced) if synced > self.last_seen => {
                    return Err(StartError::StateLost { applied: self.last_seen, log: snapshot.last.index });
                }
                Some(_) => self.applied_id = snapshot.last,
                None if snapshot.last.index > *applied => self.restore(snapshot.last, &snapshot.data)?,
                None => {}
            },
            None => require_entry(log, self.applied_id)?,
        }
        *applied = (*applied).max(self.applied_id.index.min(log.last_index()?));
        self.activity.on_applied(self.applied_id.index.max(*applied));
        Ok(())
    }
}

/// Checks that a persisted state whose last applied entry is `id` belongs to this log.
fn require_entry(log: &dyn Storage, id: EntryId) -> Result<(), StartError> {
    let last = log.last_index()?;
    if id.index > last && (id.index < log.first_index()? || log.term(id.index).is_ok()) {
        return Err(NewError::WrongLastIndex { last, reached: id.index }.into());
    }
    let is_of_log = if id.index > last {
        // The state may be ahead of a log that lost entries. The leader will retransmit them.
        log.initial_state()?.hard_state.has_lost_entries
    } else {
        log.term(id.index)? == id.term
    };
    if is_of_log { Ok(()) } else { Err(StartError::StateLogMismatch { applied: id.index, log: last }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Entries, RaftState, Term};

    /// A log that is compacted up to entry 5, and wrongly reports 0 as its last index because it is empty.
    struct EmptyLog;

    impl Storage for EmptyLog {
        fn initial_state(&self) -> Result<RaftState, StorageError> {
            Ok(RaftState { snapshot_index: LogIndex(5), ..RaftState::default() })
        }

        fn entries(&self, first: LogIndex, _: LogIndex, _: usize) -> Result<Entries, StorageError> {
            Err(StorageError::Unavailable(first))
        }

        fn term(&self, _: LogIndex) -> Result<Term, StorageError> {
            Ok(Term(1))
        }

        fn first_index(&self) -> Result<LogIndex, StorageError> {
            Ok(LogIndex(6))
        }

        fn last_index(&self) -> Result<LogIndex, StorageError> {
            Ok(LogIndex::ZERO)
        }

        fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
            Ok(None)
        }
    }

    #[test]
    fn wrong_last_index_is_not_blamed_on_an_on_disk_state_machine() {
        let error = require_entry(&EmptyLog, EntryId::new(1, 5)).unwrap_err().to_string();
        assert!(error.contains("the storage has a bug"), "{error}");
    }
}
