//! Tests the on-disk log, using real files and a fault-injecting file system.
//!
//! The hazard numbers in the tests' doc comments refer to the list in `docs/disk-format.md`.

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
