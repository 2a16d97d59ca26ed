//! Tests log inspection.

use std::fs;

use super::{files::*, *};
use crate::{
    DiskReader, LocalFileSystem, SegmentCondition, contents::LogContents, disk_reader::ReaderRepair as _,
    inspect, internals::OfflineLog, repair::LogRepair as _,
};

/// Creates a log with at least three segments that was compacted once.
fn write_log(directory: &Path) -> DiskStorage {
    let mut storage = open(directory);
    for index in 1..=120 {
        storage.write(&ready_of(run_of_bytes(1 + index / 100, index, index, 300))).unwrap();
    }
    storage.write(&vote(hard_state(2, 3, 110))).unwrap();
    storage.compact(snapshot_at(1, 40), 0).unwrap();
    storage
}

#[test]
fn open_log_can_be_inspected() {
    let directory = directory();
    let storage = write_log(directory.path());
    let before = names(directory.path());
    let seen = inspect(directory.path()).unwrap();
    let log = seen.log.unwrap();
    assert_eq!((log.incarnation, log.is_closed), (7, false));
    let [log] = &log.groups[..] else { panic!("expected one group: {:?}", log.groups) };
    assert_eq!(
        (log.first, log.last, log.snapshot),
        (LogIndex(41), EntryId::new(2, 120), Some(EntryId::new(1, 40)))
    );
    assert_eq!((log.group, log.hard_state), (GroupId::DEFAULT, hard_state(2, 3, 110)));
    assert_eq!(log.membership, initial_members());
    let (last, sealed) = seen.segments.split_last().unwrap();
    assert!(matches!(last.condition, SegmentCondition::Open), "{}", last.condition);
    assert!(!sealed.is_empty() && sealed.iter().all(|one| matches!(one.condition, SegmentCondition::Sealed)));
    assert_eq!(*seen.snapshots[0].bytes.as_ref().unwrap(), snapshot_at(1, 40).data.size());
    assert_eq!(names(directory.path()), before, "inspection must be read-only");

    drop(storage);
    let closed = inspect(directory.path()).unwrap();
    assert!(closed.log.unwrap().is_closed);
    assert!(matches!(closed.segments.last().unwrap().condition, SegmentCondition::Closed));
}

#[test]
fn contents_report_lost_record_copy() {
    let directory = directory();
    kill(write_log(directory.path()));
    let has_lost_copies = || LogContents::read(&LocalFileSystem, directory.path()).unwrap().has_lost_copies;
    assert!(!has_lost_copies());
    overwrite(segments_of(directory.path()).last().unwrap(), 64, &[0; 512]);
    assert!(has_lost_copies());
}

#[test]
fn incremental_check_reads_as_many_bytes_as_a_full_check() {
    let directory = directory();
    drop(write_log(directory.path()));
    let log = try_open_log(&Observed::default(), directory.path()).unwrap();
    let begin = || log.begin_check_in(0..=u64::MAX).unwrap().unwrap();
    let (whole, mut check) = (begin().read(u64::MAX).unwrap(), begin());
    assert_eq!((0..100).map(|_| check.read(1).unwrap()).sum::<u64>(), whole);
}

#[test]
#[cfg_attr(windows, ignore = "Windows may defer deleting an open file")]
fn check_fails_after_segment_is_deleted() {
    let directory = directory();
    let log = DiskLog::open(
        directory.path(),
        DiskOptions { segment_bytes: 16 << 10, ..DiskOptions::default() },
        logger(),
    )
    .unwrap();
    log.check().unwrap();
    fs::remove_file(&segments_of(directory.path())[0]).unwrap();
    assert!(log.check().is_err());
}

#[test]
fn intact_log_is_read_once() {
    let (directory, files) = (directory(), Observed::default());
    drop(open(directory.path()));
    inspect::inspect_in(&files, directory.path()).unwrap();
    assert_eq!(files.opened(), 1);
}

#[test]
fn inspect_reports_each_corruption_and_continues() {
    let directory = directory();
    kill(write_log(directory.path()));
    let (segments, before) = (segments_of(directory.path()), inspect(directory.path()).unwrap());
    assert!(!before.is_corrupt());
    let frames: Vec<_> = writes(&segments[1]).iter().map(|write| write.entries).collect();
    overwrite(&segments[1], 20, b"~");
    assert!(inspect(directory.path()).unwrap().is_corrupt(), "the header is not repaired yet");
    [2, 5].into_iter().for_each(|frame| overwrite(&segments[1], frames[frame] + 200, b"~"));
    fs::write(snapshot_path(directory.path(), EntryId::new(1, 40)), "no snapshot").unwrap();
    let seen = inspect(directory.path()).unwrap();
    let places: Vec<_> = seen.corruption.iter().map(|place| (&place.path, place.offset)).collect();
    assert_eq!(places, [0, frames[2], frames[5]].map(|offset| (&segments[1], offset)));
    assert_eq!(seen.segments[1].frames, before.segments[1].frames);
    assert!(matches!(seen.segments[1].condition, SegmentCondition::Sealed));
    let group = &seen.log.as_ref().unwrap().groups[0];
    assert!(group.corrupt.len() == 2 && group.is_snapshot_corrupt && seen.snapshots[0].bytes.is_err());

    // Both copies of the first records are lost.
    [64, 4096 + 64].into_iter().for_each(|offset| overwrite(&segments[1], offset, &[0; 512]));
    let seen = inspect(directory.path()).unwrap();
    assert!(seen.log.is_err() && seen.corruption.iter().any(|place| place.offset == 4096 + 64));
    assert!(matches!(seen.segments[1].condition, SegmentCondition::Corrupt(_)));
}

#[test]
fn torn_tail_is_distinguished_from_corruption() {
    let directory = directory();
    killed_log(directory.path(), 3);
    let path = segments_of(directory.path()).remove(0);
    overwrite(&path, writes(&path)[2].entries + 10, b"~");
    let before = fs::read(&path).unwrap();
    let seen = inspect(directory.path()).unwrap();
    assert!(matches!(seen.segments[0].condition, SegmentCondition::Torn), "{}", seen.segments[0].condition);
    let corrupt = seen.log.unwrap().groups.remove(0).corrupt;
    assert!(matches!(corrupt[..], [entries] if entries.first == 3 && entries.is_unconfirmed), "{corrupt:?}");
    assert!(fs::read(&path).unwrap() == before, "inspection must be read-only");
}

#[test]
fn entries_around_missing_segment_are_readable() {
    let directory = directory();
    kill(write_log(directory.path()));
    let segments = segments_of(directory.path());
    let contents = LogContents::read(&LocalFileSystem, directory.path()).unwrap();
    let entries = contents.groups[&GroupId::DEFAULT].entries.iter();
    let missing: Vec<_> = entries.filter(|entry| entry.place.as_ref().unwrap().0 == segments[1]).collect();
    let read = || {
        let group = OfflineLog::open(Arc::new(LocalFileSystem), directory.path(), None)
            .unwrap()
            .group(GroupId::DEFAULT);
        let parts = group.parts.iter().map(DiskReader::summary);
        (parts.map(|part| (part.base, part.last)).collect::<Vec<_>>(), group.is_end_known)
    };
    fs::remove_file(&segments[1]).unwrap();
    let (parts, is_end_known) = read();
    assert_eq!(parts[0].1 + 1, missing[0].id.index.0);
    assert_eq!((&parts[1..], is_end_known), (&[(missing.last().unwrap().id.index.0, 120)][..], true));
    fs::remove_file(segments.last().unwrap()).unwrap();
    assert!(!read().1);
}
