//! Tests the on-disk log, using real files and a fault-injecting file system.
//!
//! The tests refer by number to these common hazards of write-ahead logs:
//!
//! 1. The pages of one write can reach the disk in any order.
//! 2. After a failed fsync, the next one may succeed even though the data is lost. The log therefore stops after the
//!    first failure.
//! 3. Readers must not see data that has not been fsynced.
//! 4. A file name is durable only after the parent directory is fsynced.
//! 5. A recycled file contains stale frames with valid checksums beyond the end of the log.
//! 6. Allocating blocks is not the same as writing them.
//! 7. Corruption in the middle of the log can look like a torn write.
//! 8. The disk can fill up in the middle of a frame.
//! 9. The term, vote and entries must stay consistent. Removing old segments must preserve the hard state.
//! 10. Entries must not be removed before the snapshot that replaces them is durable. Segments must not be removed
//!     while any group needs them, and no group may pin them forever.
//! 11. After the log tail is overwritten, the old entries must not reappear. Committed entries must never be
//!     overwritten.
//! 12. A snapshot may be incomplete, or complete but not the current one.
//! 13. A valid new segment can mask the loss of an older segment's tail.
//! 14. Lengths and counts in a file can have any value, and commands can look like frames.
//! 15. Two processes may open the same log.
//! 16. Data can become corrupt after it has been verified.
//! 17. Syncing only a file's data does not make its size durable.
//! 18. Any byte of a file can be corrupt.

mod basics;
mod files;
mod free_space;
mod groups;
mod hazards;
mod hazards_corruption;
mod hazards_durable;
mod inspection;
mod snapshot_files;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use slog::{Discard, Logger, o};
use tempfile::TempDir;

use super::{
    DiskLog, DiskOptions, DiskStorage, OpenError,
    format::{codec::to_usize, file_names::FileName},
};
use crate::{
    consensus::{
        Entries, Entry, EntryId, HardState, LogIndex, Membership, NodeId, Ready, Snapshot, Storage as _,
        StorageError, StorageWriter as _, Term, WriteSnapshotFn,
    },
    group::GroupId,
    options::Overrides,
};
pub(crate) use observed_files::Observed;

fn logger() -> Logger {
    Logger::root(Discard, o!())
}

fn initial_members() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

/// Returns options with small segments, no background thread and a fixed log ID.
fn options(files: &Observed) -> DiskOptions {
    DiskOptions {
        segment_bytes: 16 << 10,
        file_system: Arc::new(files.clone()),
        overrides: Overrides { log_seed: Some(7) },
    }
}

fn try_open(directory: &Path) -> Result<DiskStorage, OpenError> {
    open_in(&Observed::default(), directory)
}

fn open(directory: &Path) -> DiskStorage {
    try_open(directory).unwrap()
}

fn open_in(files: &Observed, directory: &Path) -> Result<DiskStorage, OpenError> {
    open_with(options(files), directory, logger())
}

/// Opens the default group, and makes it durable if it is new.
fn open_with(options: DiskOptions, directory: &Path, logger: Logger) -> Result<DiskStorage, OpenError> {
    let mut storage =
        DiskLog::open(directory, options, logger)?.group(GroupId::DEFAULT, NodeId(1), initial_members())?;
    storage.sync().unwrap();
    Ok(storage)
}

fn snapshot_path(directory: &Path, last: EntryId) -> PathBuf {
    FileName::Snapshot(GroupId::DEFAULT, last).path(directory)
}

fn try_open_log(files: &Observed, directory: &Path) -> Result<DiskLog, OpenError> {
    DiskLog::open(directory, options(files), logger())
}

/// Creates a directory that is removed at the end of the test.
fn directory() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Returns entries `first..=last` in `term`. Each entry's payload is its own ID.
fn run(term: u64, first: u64, last: u64) -> Entries {
    run_of_bytes(term, first, last, 0)
}

/// Returns entries like [`run`], each with at least `bytes` bytes.
fn run_of_bytes(term: u64, first: u64, last: u64, bytes: usize) -> Entries {
    let entry = |index| {
        let id = EntryId::new(term, index);
        let mut command = id.to_string().into_bytes();
        command.resize(command.len().max(bytes), b'.');
        Entry::command(id, command)
    };
    Entries::try_from((first..=last).map(entry).collect::<Vec<_>>()).unwrap()
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(vote)), commit: LogIndex(commit), ..HardState::default() }
}

fn ready_of(entries: Entries) -> Ready {
    Ready { entries: vec![entries], must_sync: true, ..Ready::default() }
}

fn vote(hard_state: HardState) -> Ready {
    Ready { hard_state: Some(hard_state), must_sync: true, ..Ready::default() }
}

fn snapshot_at(term: u64, index: u64) -> Snapshot {
    let data = format!("state as of {index}@{term}").into_bytes();
    Snapshot { last: EntryId::new(term, index), membership: initial_members(), data: data.into() }
}

/// Returns the current snapshot, with its contents in memory.
fn snapshot_in(storage: &DiskStorage) -> Snapshot {
    let snapshot = storage.reader().snapshot().unwrap().unwrap();
    Snapshot { data: snapshot.data.to_bytes().unwrap().into(), ..snapshot }
}

/// Returns a function that writes the contents of `snapshot`.
fn contents_of(snapshot: &Snapshot) -> WriteSnapshotFn {
    let bytes = snapshot.data.to_bytes().unwrap();
    Box::new(move |output| output.write_all(&bytes))
}

/// Saves `snapshot` as if a state machine had created it.
fn save(storage: &DiskStorage, snapshot: &Snapshot) -> Result<Snapshot, StorageError> {
    storage.snapshot_saver().save(snapshot.last, snapshot.membership.clone(), contents_of(snapshot))
}

/// Returns the entries in the log, as `index@term`.
fn held(storage: &DiskStorage) -> String {
    let reader = storage.reader();
    let (first, last) = (reader.first_index().unwrap(), reader.last_index().unwrap());
    if first > last {
        return format!("nothing after {}", first.previous());
    }
    let entries = reader.entries(first, last, usize::MAX).unwrap();
    for entry in &*entries {
        assert!(
            entry.data().starts_with(entry.id.to_string().as_bytes()),
            "entry {} has the wrong payload",
            entry.id
        );
        assert_eq!(reader.term(entry.id.index).unwrap(), entry.id.term);
    }
    assert_eq!(entries.last_id().unwrap().index, last, "all entries must be returned");
    entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>().join(" ")
}

/// Drops `storage` without any further writes, as if the process had been killed.
fn kill(storage: DiskStorage) {
    let _ = storage.log.shared.fail(OpenError::InUse("killed".into()));
    drop(storage);
}

/// Drops `log` without any further writes, as if the process had been killed.
fn kill_log(log: DiskLog) {
    let _ = log.open.shared.fail(OpenError::InUse("killed".into()));
    drop(log);
}
