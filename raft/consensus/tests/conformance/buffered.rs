//! Tests `check_sync` with storages that keep writes in a buffer until they are closed.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_consensus::{
    Entries, HardState, MemStorage, Membership, Ready, Snapshot, StorageError, StorageWriter,
    conformance::{check_durable, check_sync},
};
use serde::{Deserialize, Serialize};

/// The call that does not flush the buffer.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Skipped {
    Nothing,
    Sync,
    SyncOfVote,
    SyncIfLastReadyNeedsNone,
    Compact,
}

#[derive(Clone, Serialize, Deserialize)]
enum Record {
    Create(Membership),
    Stage(Option<Box<Snapshot>>, Vec<Entries>, Option<HardState>),
    Compact(Snapshot, u64),
}

/// A storage that keeps a journal of its calls in one file.
struct Buffered {
    memory: MemStorage,
    journal: Vec<Record>,
    path: PathBuf,
    skipped: Skipped,
    skips_next_sync: bool,
}

impl Buffered {
    fn open(directory: &Path, members: Membership, skipped: Skipped) -> Self {
        let path = directory.join("nested/journal");
        fs::create_dir_all(directory.join("nested")).unwrap();
        let journal = match fs::read(&path) {
            Ok(bytes) => postcard::from_bytes(&bytes).unwrap(),
            Err(_) => vec![Record::Create(members)],
        };
        let mut memory = MemStorage::new();
        for record in journal.iter().cloned() {
            match record {
                Record::Create(members) => memory = MemStorage::with_membership(members),
                Record::Stage(snapshot, entries, hard_state) => {
                    memory.stage(&Ready { snapshot, entries, hard_state, ..Ready::default() }).unwrap();
                }
                Record::Compact(snapshot, keep) => memory.compact(snapshot, keep).unwrap(),
            }
        }
        Self { memory, journal, path, skipped, skips_next_sync: false }
    }

    fn flush(&self) {
        fs::write(&self.path, postcard::to_vec(&self.journal).unwrap()).unwrap();
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        self.flush();
    }
}

impl StorageWriter for Buffered {
    type Reader = MemStorage;

    fn reader(&self) -> MemStorage {
        self.memory.clone()
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.memory.stage(ready)?;
        self.journal.push(Record::Stage(ready.snapshot.clone(), ready.entries.clone(), ready.hard_state));
        self.skips_next_sync = match self.skipped {
            Skipped::Sync => true,
            Skipped::SyncOfVote => ready.entries.is_empty() && ready.must_sync,
            Skipped::SyncIfLastReadyNeedsNone => !ready.must_sync,
            Skipped::Nothing | Skipped::Compact => false,
        };
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        if !self.skips_next_sync {
            self.flush();
        }
        Ok(())
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.memory.compact(snapshot.clone(), keep)?;
        self.journal.push(Record::Compact(snapshot, keep));
        if self.skipped != Skipped::Compact {
            self.flush();
        }
        Ok(())
    }
}

/// Runs both checks in one directory. `check_durable` must pass. Returns the report of `check_sync`.
fn report(skipped: Skipped) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let open = |directory: &Path, members| Buffered::open(directory, members, skipped);
    check_durable(|name, members| open(&directory.path().join(name), members)).unwrap();
    check_sync(directory.path(), open).err().map(|violations| violations.to_string())
}

#[test]
fn storage_that_flushes_passes_check_sync() {
    assert_eq!(report(Skipped::Nothing), None);
}

#[test]
fn only_check_sync_finds_a_skipped_flush() {
    for (skipped, rule) in [
        (Skipped::Sync, "entries and hard state survive"),
        (Skipped::SyncOfVote, "term and vote survive"),
        (Skipped::SyncIfLastReadyNeedsNone, "staged before `sync`"),
        (Skipped::Compact, "compacted entries are gone"),
    ] {
        let report = report(skipped).unwrap_or_default();
        assert!(report.contains("is killed after `sync`") && report.contains(rule), "{skipped:?}: {report}");
    }
}

#[test]
fn check_sync_does_not_touch_an_existing_subdirectory() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("sync-01")).unwrap();
    let open = |directory: &Path, members| Buffered::open(directory, members, Skipped::Nothing);
    let report = check_sync(directory.path(), open).unwrap_err().to_string();
    assert!(report.contains("not checked: cannot create"), "{report}");
    assert_eq!(fs::read_dir(directory.path().join("sync-01")).unwrap().count(), 0);
}
