//! Tests for group commit and storage failures.

use std::{io, sync::Arc};

use parking_lot::Mutex;

use super::*;
use crate::consensus::{
    EntryId, HardState, MemStorage, Membership, NodeId, Snapshot, SnapshotSaver, StorageError, Term,
};

/// A mock storage that records its calls and whose sync can fail.
#[derive(Clone)]
struct Disk {
    calls: Arc<Mutex<Vec<&'static str>>>,
    sync_result: fn() -> Result<(), StorageError>,
    /// The number of `Ready`s that still fit on the disk.
    free_slots: Arc<Mutex<usize>>,
}

impl Disk {
    fn new(sync_result: fn() -> Result<(), StorageError>) -> Self {
        Self { calls: Arc::default(), sync_result, free_slots: Arc::new(Mutex::new(usize::MAX)) }
    }

    fn with_room_for(readys: usize) -> Self {
        Self { free_slots: Arc::new(Mutex::new(readys)), ..Self::new(|| Ok(())) }
    }

    fn calls(&self) -> Vec<&'static str> {
        std::mem::take(&mut *self.calls.lock())
    }
}

impl StorageWriter for Disk {
    type Reader = MemStorage;

    fn reader(&self) -> MemStorage {
        MemStorage::with_voters([NodeId(1)])
    }

    fn stage(&mut self, _ready: &Ready) -> Result<(), StorageError> {
        let mut free_slots = self.free_slots.lock();
        if *free_slots == 0 {
            self.calls.lock().push("reject");
            return Err(StorageError::Full(io::ErrorKind::StorageFull.into()));
        }
        *free_slots -= 1;
        self.calls.lock().push("stage");
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.calls.lock().push("sync");
        (self.sync_result)()
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        self.reader().snapshot_saver()
    }

    fn compact(&mut self, _snapshot: Snapshot, _keep: u64) -> Result<(), StorageError> {
        self.calls.lock().push("compact");
        Err(StorageError::SnapshotTemporarilyUnavailable)
    }
}

fn write(number: u64, must_sync: bool) -> WriteJob {
    let hard_state = HardState { term: Term(number), ..HardState::default() };
    WriteJob::Write(Box::new(Ready { number, must_sync, hard_state: Some(hard_state), ..Ready::default() }))
}

fn compact() -> WriteJob {
    let membership = Membership::of_voters([NodeId(1)]);
    let snapshot = Snapshot { last: EntryId::new(1, 1), membership, data: "".into() };
    WriteJob::Compact { snapshot: Box::new(snapshot), keep: 0, retention_bytes: 0 }
}

#[test]
fn all_jobs_of_a_batch_share_one_sync() {
    let disk = Disk::new(|| Ok(()));
    let mut writer = Writer::new(disk.clone());
    let report = writer.run([write(1, true), write(2, false), write(3, true)]).unwrap();
    assert_eq!(disk.calls(), ["stage", "stage", "stage", "sync"]);
    assert_eq!((report.number, report.readys, report.syncs), (3, 3, 1));
}

#[test]
fn write_without_must_sync_is_not_synced() {
    let disk = Disk::new(|| Ok(()));
    let report = Writer::new(disk.clone()).run([write(1, false)]).unwrap();
    assert_eq!((disk.calls(), report.syncs), (vec!["stage"], 0));
}

#[test]
fn write_without_must_sync_does_not_cancel_an_earlier_sync() {
    let disk = Disk::new(|| Ok(()));
    let report = Writer::new(disk.clone()).run([write(1, true), write(2, false)]).unwrap();
    assert_eq!((disk.calls(), report.syncs), (vec!["stage", "stage", "sync"], 1));
}

#[test]
fn compaction_runs_after_earlier_writes_are_synced() {
    let disk = Disk::new(|| Ok(()));
    let report = Writer::new(disk.clone()).run([write(1, true), compact(), write(2, true)]).unwrap();
    assert_eq!(disk.calls(), ["stage", "sync", "compact", "stage", "sync"]);
    assert!(matches!(report.compacted, Some(Err(_))), "a failed compaction does not stop the writer");
}

/// A failed fsync may succeed when it is retried, although the kernel has already dropped the data.
#[test]
fn failed_storage_is_never_used_again() {
    let full = || Err(StorageError::Io(io::Error::other("no space left")));
    for (sync_result, part) in
        [(full as fn() -> _, "storage failed"), (|| panic!("on fire"), "storage panicked")]
    {
        let disk = Disk::new(sync_result);
        let mut writer = Writer::new(disk.clone());
        for _ in 0..3 {
            let reason = writer.run([write(1, true), write(2, true)]).unwrap_err();
            assert!(reason.to_string().contains(part), "{reason}");
        }
        assert_eq!(disk.calls(), ["stage", "stage", "sync"]);
    }
}

#[test]
fn writes_to_a_full_disk_are_queued_in_order_and_not_acknowledged() {
    let disk = Disk::with_room_for(1);
    let mut writer = Writer::new(disk.clone());
    let report = writer.run([write(1, true), write(2, true), write(3, true)]).unwrap();
    assert_eq!((report.number, report.readys, report.out_of_space.is_some()), (1, 1, true));
    assert_eq!(disk.calls(), ["stage", "reject", "sync"]);

    let report = writer.run([write(4, true)]).unwrap();
    assert_eq!((report.readys, report.out_of_space.is_some()), (0, true));
    assert_eq!(disk.calls(), [""; 0], "writes are retried only on request");

    *disk.free_slots.lock() = 2;
    let report = writer.run([WriteJob::ReclaimSpace, write(5, true)]).unwrap();
    assert_eq!((report.number, report.readys, report.out_of_space.is_some()), (3, 2, true));
    *disk.free_slots.lock() = usize::MAX;
    let report = writer.run([WriteJob::ReclaimSpace]).unwrap();
    assert_eq!((report.number, report.readys, report.out_of_space.is_some()), (5, 2, false));
}

/// If snapshot installation had to wait for free space, it would wait forever, because only the snapshot can
/// free any.
#[test]
fn compaction_does_not_wait_for_writes_blocked_by_a_full_disk() {
    let disk = Disk::with_room_for(0);
    let mut writer = Writer::new(disk.clone());
    let report = writer.run([write(1, true), compact()]).unwrap();
    assert_eq!(disk.calls(), ["reject", "compact"]);
    assert!(report.compacted.is_some() && report.readys == 0);
    writer.run([compact()]).unwrap();
    assert_eq!(disk.calls(), ["compact"]);
}
