//! State machines that store their state themselves, for example in a database. This module checks that their state
//! fits the log.
//!
//! Such a state machine stores metadata together with its state. The metadata says which entries of the log the state
//! contains. When the log is compacted, the storage gets a **checkpoint marker** instead of a snapshot. The checkpoint
//! marker records that the state machine had synced everything up to this entry.
//!
//! The state machine commits after each batch, but a crash may undo the commits since its last sync. It always syncs
//! before the checkpoint marker is written. So even after a crash, the state is never behind the checkpoint marker. If
//! it is, the data were lost or replaced by an older copy, and the node must not start with them.
//!
//! The state is not ahead of the log either, because an entry is applied only when it is committed, and durable in this
//! node's log. The exception is a log that has lost entries through damage. Such a node skips these entries when they
//! come again, and makes no copies of its state until then.

use std::io::{
    Read, {self},
};

use super::{machine::Machine, wait_for_descriptor};
use crate::{
    consensus::{EntryId, LogIndex, Snapshot, SnapshotData, Storage, StorageError, WriteSnapshotFn},
    error::StartError,
};

/// The contents of every checkpoint marker.
const CHECKPOINT_MARKER: &[u8] = b"quorate: the state machine keeps its state durably by itself";

/// Returns a writer for a checkpoint marker.
pub(crate) fn checkpoint_marker() -> WriteSnapshotFn {
    Box::new(|output| output.write_all(CHECKPOINT_MARKER))
}

/// Returns whether `data` is a checkpoint marker.
pub fn is_checkpoint_marker(data: &SnapshotData) -> io::Result<bool> {
    if data.size() != CHECKPOINT_MARKER.len() as u64 {
        return Ok(false);
    }
    let mut contents = [0; CHECKPOINT_MARKER.len()];
    data.open()?.read_exact(&mut contents)?;
    Ok(contents == CHECKPOINT_MARKER)
}

/// Prepares the state machine for the start. It begins with its own stored state, or with `snapshot` if
/// that contains more. Sets `applied` to the last entry that need not be applied again.
///
/// Returns the last entry that the stored state of the state machine contains. Index 0 if the state machine does not store
/// its state itself.
pub(crate) fn recover_checkpoint(
    state_machine: &mut impl Machine,
    log: &dyn Storage,
    snapshot: Option<Snapshot>,
    applied: &mut LogIndex,
) -> Result<EntryId, StartError> {
    let recovered = recover(state_machine, log, snapshot.as_ref())?;
    *applied = (*applied).max(recovered.index.min(log.last_index()?));
    let Some(Snapshot { last, data, .. }) = snapshot.filter(|snapshot| snapshot.last.index > *applied) else {
        return Ok(recovered);
    };
    state_machine.restore(last, &mut *wait_for_descriptor(|| data.open()).map_err(StorageError::Io)?)?;
    *applied = last.index;
    if !state_machine.is_durable() {
        return Ok(recovered);
    }
    state_machine.sync()?;
    Ok(last)
}

/// Returns the last entry that the state machine's own stored state contains, and checks that it fits the log.
fn recover(
    state_machine: &mut impl Machine,
    log: &dyn Storage,
    stored: Option<&Snapshot>,
) -> Result<EntryId, StartError> {
    let recovered = state_machine.recover()?;
    let stored_last = stored.map(|stored| stored.last).unwrap_or_default();
    if recovered.index < stored_last.index {
        let has_checkpoint_marker = stored
            .map_or(Ok(false), |stored| wait_for_descriptor(|| is_checkpoint_marker(&stored.data)))
            .map_err(StorageError::Io)?;
        // If there is a real snapshot, the state machine can be restored from it.
        return if has_checkpoint_marker {
            Err(StartError::StateLost { applied: recovered.index, log: stored_last.index })
        } else {
            Ok(recovered)
        };
    }
    // If the log has lost entries at its end, the state may be ahead of it. The leader will send these entries again.
    let (last, has_lost_entries) = (log.last_index()?, log.initial_state()?.hard_state.has_lost_entries);
    let is_of_log =
        if recovered.index > last { has_lost_entries } else { log.term(recovered.index)? == recovered.term };
    if is_of_log {
        Ok(recovered)
    } else {
        Err(StartError::StateOfAnotherLog { applied: recovered.index, log: last })
    }
}
