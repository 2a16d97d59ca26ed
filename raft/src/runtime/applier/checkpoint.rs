//! State machines that store their state themselves, for example in a database. This module checks that their state
//! fits the log.
//!
//! Such a state machine stores metadata together with its state. The metadata says which entries of the log the state
//! contains. When the log is compacted, the storage gets a **checkpoint marker** instead of a snapshot. The checkpoint
//! marker records that the state machine had synced everything up to this entry. It also contains the data that the
//! library keeps besides the user's state. So a [recovery](crate::recovery) can read these without the user's program.
//!
//! The state machine commits after each batch, but a crash may undo the commits since its last sync. It always syncs
//! before the checkpoint marker is written. So even after a crash, the state is never behind the checkpoint marker. If
//! it is, the data were lost or replaced by an older copy, and the node must not start with them.
//!
//! The state is not ahead of the log either, because an entry is applied only when it is committed, and durable in this
//! node's log. The exception is a log that has lost entries through damage. Such a node skips these entries when they
//! come again, and makes no copies of its state until then.

use std::io::{self, Read};

use super::wait_for_descriptor;
use crate::{
    consensus::{
        Entry, EntryId, LogIndex, Snapshot, SnapshotData, SnapshotWriter, Storage, StorageError, Term,
    },
    runtime::error::StartError,
    state_machine::{ApplyError, Commit, StateError, StateMachine},
};

/// The first bytes of every checkpoint marker.
const CHECKPOINT_MARKER: &[u8] = b"quorate: the state machine keeps its state durably by itself";

/// Returns a writer for a checkpoint marker. `write_rest` writes its last part.
pub(crate) fn checkpoint_marker(write_rest: SnapshotWriter) -> SnapshotWriter {
    Box::new(move |output| {
        output.write_all(CHECKPOINT_MARKER)?;
        write_rest(output)
    })
}

/// Returns whether `data` is a checkpoint marker.
pub(crate) fn is_checkpoint_marker(data: &SnapshotData) -> io::Result<bool> {
    open_checkpoint_marker(data).map(|rest| rest.is_some())
}

/// If `data` is a checkpoint marker, returns a reader of the part that the [state
/// machine](StateMachine::checkpoint_marker) has written.
pub(crate) fn open_checkpoint_marker(data: &SnapshotData) -> io::Result<Option<Box<dyn Read + Send>>> {
    if data.size() < CHECKPOINT_MARKER.len() as u64 {
        return Ok(None);
    }
    let (mut contents, mut beginning) = (data.open()?, [0; CHECKPOINT_MARKER.len()]);
    contents.read_exact(&mut beginning)?;
    Ok((beginning == CHECKPOINT_MARKER).then_some(contents))
}

/// Has the state machine commit its state, which contains the log up to `last`.
pub(crate) fn commit<S: StateMachine>(
    state_machine: &mut S,
    last: EntryId,
) -> Result<Commit<S::Response>, StateError> {
    let metadata = [last.term.0.to_le_bytes(), last.index.0.to_le_bytes()].concat();
    state_machine.commit(&metadata)
}

/// Applies a command, and commits it at once if the state machine asks for that.
pub(crate) fn apply_and_commit<S: StateMachine>(
    machine: &mut S,
    entry: &Entry,
) -> Result<S::Response, ApplyError> {
    let mut response = machine.try_apply(entry.id.index, entry.data())?;
    if machine.needs_commit()
        && let Commit::Rejected(instead) = commit(machine, entry.id)?
    {
        // The command has had no effect, but its index and its new response must still be stored.
        response = instead;
        commit(machine, entry.id)?.require_done()?;
    }
    Ok(response)
}

/// Prepares the state machine for the start. It begins with its own stored state, or with `snapshot` if
/// that contains more. Sets `applied` to the last entry that need not be applied again.
///
/// Returns the last entry that the stored state of the state machine contains. Index 0 if the state machine does not store
/// its state itself.
pub(crate) fn recover_checkpoint(
    state_machine: &mut impl StateMachine,
    log: &dyn Storage,
    snapshot: Option<Snapshot>,
    applied: &mut LogIndex,
) -> Result<EntryId, StartError> {
    let contains = recover(state_machine, log, snapshot.as_ref())?;
    *applied = (*applied).max(contains.index.min(log.last_index()?));
    let Some(Snapshot { last, data, .. }) = snapshot.filter(|snapshot| snapshot.last.index > *applied) else {
        return Ok(contains);
    };
    state_machine.restore(&mut *wait_for_descriptor(|| data.open()).map_err(StorageError::Io)?)?;
    *applied = last.index;
    if !state_machine.is_durable() {
        return Ok(contains);
    }
    commit(state_machine, last)?.require_done()?;
    state_machine.sync()?;
    Ok(last)
}

/// Returns the last entry that the state machine's own stored state contains, and checks that it fits the log.
fn recover(
    state_machine: &mut impl StateMachine,
    log: &dyn Storage,
    kept: Option<&Snapshot>,
) -> Result<EntryId, StartError> {
    let metadata = if state_machine.is_durable() { state_machine.recover()?.pop() } else { None };
    // A state machine may commit by itself before its first command. The node has given it no metadata then.
    let metadata = metadata.filter(|metadata| !metadata.is_empty());
    let contains = metadata.as_deref().map_or(Some(EntryId::default()), decode);
    let contains =
        contains.ok_or_else(|| StateError::new("its metadata were not written by this library"))?;
    let kept_last = kept.map(|kept| kept.last).unwrap_or_default();
    if contains.index < kept_last.index {
        let has_checkpoint_marker = kept
            .map_or(Ok(false), |kept| wait_for_descriptor(|| is_checkpoint_marker(&kept.data)))
            .map_err(StorageError::Io)?;
        // If there is a real snapshot, the state machine can be restored from it.
        return if has_checkpoint_marker {
            Err(StartError::StateLost { contains: contains.index, log: kept_last.index })
        } else {
            Ok(contains)
        };
    }
    // If the log has lost entries at its end, the state may be ahead of it. The leader will send these entries again.
    let (last, has_lost_entries) = (log.last_index()?, log.initial_state()?.hard_state.has_lost_entries);
    let is_of_log =
        if contains.index > last { has_lost_entries } else { log.term(contains.index)? == contains.term };
    if is_of_log {
        Ok(contains)
    } else {
        Err(StartError::StateOfAnotherLog { contains: contains.index, log: last })
    }
}

fn decode(metadata: &[u8]) -> Option<EntryId> {
    let (term, index) = metadata.split_first_chunk()?;
    let index = <[u8; 8]>::try_from(index).ok()?;
    Some(EntryId { term: Term(u64::from_le_bytes(*term)), index: LogIndex(u64::from_le_bytes(index)) })
}
