//! Tests the on-disk log with corrupt files, missing files and multiple segments.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use quorate::{
    GroupId, NodeId,
    consensus::{Entries, Entry, EntryId, LogIndex, Membership, Ready, Snapshot, Storage, StorageWriter},
    log::{DiskLog, DiskOptions, DiskStorage, OpenError, internals::Overrides},
};
use slog::{Discard, Logger, o};
use tempfile::TempDir;

fn directory() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Opens a log. Each of its files has room for about forty of the entries below.
fn open(directory: &Path) -> Result<DiskStorage, OpenError> {
    let options = DiskOptions {
        segment_bytes: 16 << 10,
        overrides: Overrides { log_seed: Some(7) },
        ..DiskOptions::default()
    };
    let initial_members = Membership::of_voters((1..=3).map(NodeId));
    DiskLog::open(directory, options, Logger::root(Discard, o!()))?.group(
        GroupId::DEFAULT,
        NodeId(1),
        initial_members,
    )
}

fn entries(term: u64, first: u64, last: u64) -> Ready {
    let entry = |index| Entry::command(EntryId::new(term, index), vec![b'x'; 256]);
    let run = Entries::try_from((first..=last).map(entry).collect::<Vec<_>>()).unwrap();
    Ready { entries: vec![run], must_sync: true, ..Ready::default() }
}

fn ids(storage: &DiskStorage) -> Vec<EntryId> {
    let reader = storage.reader();
    let (first, last) = (reader.first_index().unwrap(), reader.last_index().unwrap());
    reader.entries(first, last, usize::MAX).unwrap().iter().map(|entry| entry.id).collect()
}

/// Writes a log with several files and a snapshot.
fn write_log(directory: &Path) {
    let mut storage = open(directory).unwrap();
    for index in 1..=120 {
        storage.write(&entries(1, index, index)).unwrap();
    }
    let membership = Membership::of_voters((1..=3).map(NodeId));
    let snapshot = Snapshot { last: EntryId::new(1, 30), membership, data: vec![7; 999].into() };
    storage.compact(snapshot, 0).unwrap();
}

/// Returns the segments and snapshots with their contents.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let is_data = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with("segment") || name.starts_with("snapshot")
    };
    paths.filter(is_data).map(|path| (path.clone(), fs::read(&path).unwrap())).collect()
}

/// A zeroed or truncated file must not be treated as an empty log, and the other files must not be deleted.
#[test]
fn corrupt_file_is_rejected_without_modifying_log() {
    let directory = directory();
    write_log(directory.path());
    let good = contents(directory.path());
    assert!(good.len() >= 4, "several segments and a snapshot");
    for (path, bytes) in &good {
        for corrupt in [vec![0; bytes.len()], bytes[..bytes.len() / 2].to_vec(), Vec::new()] {
            fs::write(path, corrupt).unwrap();
            let found = contents(directory.path());
            let error = open(directory.path()).err().unwrap();
            let OpenError::Corrupt(corruption) = &error else { panic!("another error: {error}") };
            assert_eq!(&corruption.path, path, "{error}");
            assert!(contents(directory.path()) == found, "nothing was touched");
        }
        fs::write(path, bytes).unwrap();
    }
    assert_eq!(ids(&open(directory.path()).unwrap()).len(), 90, "the good files make a good log");
}

/// A node that started despite a missing file would vote as if it were a new node.
#[test]
fn missing_file_is_not_treated_as_empty() {
    let directory = directory();
    write_log(directory.path());
    let good = contents(directory.path());
    for (path, bytes) in &good {
        fs::remove_file(path).unwrap();
        assert!(open(directory.path()).is_err(), "{} is gone", path.display());
        fs::write(path, bytes).unwrap();
    }
    for path in good.keys().filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("segment"))
    {
        fs::remove_file(path).unwrap();
    }
    assert!(open(directory.path()).is_err(), "only the snapshot is left");
}

/// The latest snapshot was corrupt, and the node used an older one instead. It then applied the entries
/// that follow the latest snapshot, and skipped those between the two.
/// <https://github.com/nats-io/nats-server/issues/7620> <https://github.com/camunda/camunda/issues/3573>
#[test]
fn corrupt_snapshot_does_not_fall_back_to_older_one() {
    let directory = directory();
    let mut storage = open(directory.path()).unwrap();
    storage.write(&entries(1, 1, 30)).unwrap();
    for last in [10, 20] {
        let membership = Membership::of_voters((1..=3).map(NodeId));
        let snapshot = Snapshot { last: EntryId::new(1, last), membership, data: vec![7; 999].into() };
        storage.compact(snapshot, 0).unwrap();
    }
    assert_eq!(ids(&storage).first(), Some(&EntryId::new(1, 21)));
    drop(storage);
    let files = contents(directory.path()).into_iter();
    let snapshots: Vec<_> = files.filter(|(path, _)| path.to_str().unwrap().contains("/snapshot")).collect();
    let [(_older, _), (newest, bytes)] = &*snapshots else { panic!("the one before is kept") };
    let mut corrupt = bytes.clone();
    corrupt[500] ^= 1;
    fs::write(newest, corrupt).unwrap();
    let found = contents(directory.path());
    let error = open(directory.path()).err().unwrap();
    assert!(matches!(&error, OpenError::Corrupt(corruption) if corruption.path == *newest), "{error}");
    assert!(contents(directory.path()) == found, "nothing was touched");
    fs::remove_file(newest).unwrap();
    assert!(open(directory.path()).is_err(), "nor if the newest is gone");
}

/// If the log is truncated in one file while its tail is in the next, the old tail must not reappear after a restart.
#[test]
fn tail_is_replaced_across_segments() {
    let directory = directory();
    let mut storage = open(directory.path()).unwrap();
    for index in 1..=120 {
        storage.write(&entries(1, index, index)).unwrap();
    }
    let files = contents(directory.path()).len();
    assert!(files >= 3, "the old tail lies in several files");
    storage.write(&entries(2, 11, 12)).unwrap();
    storage.write(&entries(3, 12, 12)).unwrap();
    let expected: Vec<_> = (1..=10)
        .map(|index| EntryId::new(1, index))
        .chain([EntryId::new(2, 11), EntryId::new(3, 12)])
        .collect();
    assert_eq!(ids(&storage), expected);
    for _ in 0..2 {
        drop(storage);
        storage = open(directory.path()).unwrap();
        assert_eq!(ids(&storage), expected);
    }
    // The next entry must follow the new end, and not the old one.
    assert!(storage.stage(&entries(3, 121, 121)).is_err());
    storage.write(&entries(3, 13, 13)).unwrap();
    assert_eq!(storage.reader().last_index().unwrap(), LogIndex(13));
}

/// Writes that are still in flight when a full file is closed must not be lost.
#[test]
fn segment_rollover_keeps_staged_writes() {
    let directory = directory();
    let mut storage = open(directory.path()).unwrap();
    // Many writes are staged for one sync, and fill several files.
    for index in 1..=120 {
        storage.stage(&entries(1, index, index)).unwrap();
    }
    storage.sync().unwrap();
    assert!(contents(directory.path()).len() >= 3);
    let expected: Vec<_> = (1..=120).map(|index| EntryId::new(1, index)).collect();
    assert_eq!(ids(&storage), expected);
    drop(storage);
    assert_eq!(ids(&open(directory.path()).unwrap()), expected);
}
