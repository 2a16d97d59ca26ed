//! State machines that store their state themselves, for example in a database. This module checks that their
//! state fits the log.
//!
//! Such a state machine stores metadata together with its state. The metadata says which entries of the log
//! the state contains. When the log is compacted, the storage gets a **checkpoint marker** instead of a
//! snapshot. The checkpoint marker records that the state machine had synced everything up to this entry.
//!
//! The state machine commits after each batch, but a crash may undo the commits since its last sync. The
//! checkpoint marker is written only after a sync has ended that began after its entry. So even after a crash, the state is never behind the
//! checkpoint marker. If it is, the data were lost or replaced by an older copy, and the node must not start
//! with them.
//!
//! The state is not ahead of the log either, because an entry is applied only when it is committed, and
//! durable in this node's log. The exception is a log that has lost entries through damage. Such a node skips
//! these entries when they come again, and makes no copies of its state until then.

use std::{
    io::{self, Read},
    sync::Arc,
};

use bytes::Buf as _;

use super::{Applier, syncer::SyncEnd};
use crate::{
    StateError, StateMachine,
    consensus::{EntryId, LogIndex, Snapshot, Storage, StorageError, WriteSnapshotFn},
    error::StartError,
};

/// The contents of a checkpoint marker. If its entry is no command, the index of the last one may follow.
const CHECKPOINT_MARKER: &[u8] = b"quorate: the state machine keeps its state durably by itself";

/// Returns a writer for the checkpoint marker at `last`, for a state machine that has synced up to `seen`.
/// If that `sync` runs on another thread, the writer waits for it, and fails with it.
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

/// If `snapshot` is a checkpoint marker, returns the last entry that the state machine has synced for it.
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
    /// Prepares the state machine for the start. It begins with its own stored state, or with `snapshot` if
    /// that contains more. Raises `applied` to the last entry that need not be applied again.
    pub(crate) fn recover(
        &mut self,
        log: &dyn Storage,
        snapshot: Option<Snapshot>,
        applied: &mut LogIndex,
    ) -> Result<(), StartError> {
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

/// Checks that a stored state with the last entry `id` belongs to this log.
fn require_entry(log: &dyn Storage, id: EntryId) -> Result<(), StartError> {
    let last = log.last_index()?;
    let is_of_log = if id.index > last {
        // The state may be ahead of such a log. The leader will send these entries again.
        log.initial_state()?.hard_state.has_lost_entries
    } else {
        log.term(id.index)? == id.term
    };
    if is_of_log { Ok(()) } else { Err(StartError::StateOfAnotherLog { applied: id.index, log: last }) }
}
