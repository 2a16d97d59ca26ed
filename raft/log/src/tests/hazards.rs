//! Tests write hazards: torn and failed writes, incomplete and recycled files, and a full disk.

use std::{fs, io};

use super::{files::*, *};

/// Covers hazard 1 in `mod.rs`.
#[test]
fn torn_write_is_dropped_as_a_whole() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 3))).unwrap();
    storage.write(&ready_of(run_of_bytes(1, 4, 9, 600))).unwrap();
    kill(storage);
    // Simulate a page in the middle of the second write not reaching the disk.
    let path = segment(directory.path(), 1);
    let torn = writes(&path)[1].entries;
    overwrite(&path, torn + 2000, &[0; 512]);
    assert_eq!(held(&open(directory.path())), "1@1 2@1 3@1");
}

/// Covers hazard 1 in `mod.rs`.
#[test]
fn mix_of_two_partial_writes_is_discarded() {
    let (directory, other) = (directory(), directory());
    // Create two logs with the same ID but different second writes. Splicing them simulates two writes to the
    // same offset, the first of which only partly reached the disk.
    for (path, votes_for) in [(directory.path(), 1), (other.path(), 2)] {
        let mut storage = open(path);
        storage.write(&ready_of(run(1, 1, 1))).unwrap();
        let hard_state = Some(hard_state(2, votes_for, 0));
        storage.write(&Ready { hard_state, ..ready_of(run_of_bytes(votes_for, 2, 5, 90)) }).unwrap();
        kill(storage);
    }
    let paths = [directory.path(), other.path()].map(|directory| segment(directory, 1));
    let start = writes(&paths[0])[1].entries;
    overwrite(&paths[0], start, &bytes_of(&paths[1], start..start + 104));
    assert_eq!(held(&open(directory.path())), "1@1");
}

/// Covers hazard 1 in `mod.rs`.
#[test]
fn frames_after_a_torn_frame_are_discarded() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    // Write three frames at once. The first is torn, and the others are complete.
    for index in 2..=4 {
        storage.stage(&ready_of(run(1, index, index))).unwrap();
    }
    storage.sync().unwrap();
    kill(storage);
    let path = segment(directory.path(), 1);
    overwrite(&path, writes(&path)[1].entries, &[0; 8]);
    let mut storage = open(directory.path());
    assert_eq!(held(&storage), "1@1");
    // The discarded frames must not reappear after the next write.
    storage.write(&ready_of(run(2, 2, 2))).unwrap();
    kill(storage);
    assert_eq!(held(&open(directory.path())), "1@1 2@2");
}

/// Covers hazard 2 in `mod.rs`.
#[test]
fn all_writes_fail_after_a_failed_fsync() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    files.fail_once("sync segment", io::ErrorKind::Other);
    assert!(storage.write(&ready_of(run(1, 2, 2))).is_err());
    files.take_calls();
    let rejections = [
        storage.stage(&ready_of(run(1, 2, 2))),
        storage.sync(),
        storage.compact(snapshot_at(1, 1), 0),
        save(&storage, &snapshot_at(1, 1)).map(|_| ()),
    ];
    for rejection in rejections {
        let error = rejection.unwrap_err().to_string();
        assert!(error.contains("the log is unusable after an earlier error: cannot fsync"), "{error}");
    }
    drop(storage);
    assert_eq!(files.take_calls(), Vec::<String>::new(), "a failed log must do no I/O, even on close");
}

/// Covers hazard 2 in `mod.rs`.
#[test]
fn data_of_a_failed_fsync_is_rewritten_on_reopening() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    files.fail_once("sync segment", io::ErrorKind::Other);
    assert!(storage.write(&ready_of(run(1, 1, 1))).is_err());
    drop(storage);
    files.take_calls();
    let storage = open_in(&files, directory.path()).unwrap();
    assert_eq!(held(&storage), "1@1", "the entry is still in the page cache");
    let calls = files.take_calls();
    let at = |call: &str| calls.iter().position(|made| made == call).unwrap();
    assert!(at("write segment-0000000000000001") < at("sync segment-0000000000000001"), "{calls:?}");
}

/// Covers hazard 2 in `mod.rs`.
#[test]
fn failed_directory_fsync_also_fails_the_log() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    files.fail_once("sync directory", io::ErrorKind::Other);
    assert!(save(&storage, &snapshot_at(1, 1)).is_err());
    assert!(storage.write(&ready_of(run(1, 2, 2))).is_err());
}

/// The new segment's directory entry is not durable, and the next directory fsync may report success without
/// writing it.
///
/// Covers hazard 2 in `mod.rs`.
#[test]
fn segment_whose_name_is_not_durable_is_discarded_on_reopening() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.write(&ready_of(run_of_bytes(1, 1, 1, 6000))).unwrap();
    files.fail_once("sync directory", io::ErrorKind::Other);
    assert!(storage.write(&ready_of(run_of_bytes(1, 2, 2, 6000))).is_err());
    drop(storage);
    assert_eq!(segments(directory.path()), 2, "the new segment is visible but not durable");
    let mut storage = open_in(&files, directory.path()).unwrap();
    assert_eq!((held(&storage).as_str(), segments(directory.path())), ("1@1", 1));
    storage.write(&ready_of(run_of_bytes(1, 2, 2, 6000))).unwrap();
    assert_eq!((held(&storage).as_str(), segments(directory.path())), ("1@1 2@1", 2));
    kill(storage);
    assert_eq!(held(&open(directory.path())), "1@1 2@1");
}

/// Without a durable rename, a crash could leave a file with one segment's name and another's contents.
///
/// Covers hazard 2 in `mod.rs`.
#[test]
fn segment_is_durably_renamed_before_it_is_recycled() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    (1..=6).for_each(|index| storage.write(&ready_of(run_of_bytes(1, index, index, 6000))).unwrap());
    storage.write(&vote(hard_state(1, 1, 6))).unwrap();
    files.take_calls();
    storage.compact(snapshot_at(1, 5), 0).unwrap();
    let calls = files.take_calls();
    let at = calls.iter().position(|call| call.starts_with("rename to spare")).unwrap();
    assert!(calls[at + 1].starts_with("sync directory"), "{calls:?}");
}

/// Covers hazard 2 in `mod.rs`.
#[test]
fn first_segment_is_renamed_again_to_make_its_name_durable() {
    let (directory, files) = (directory(), Observed::default());
    let path = directory.path();
    files.fail_once("rename to segment", io::ErrorKind::Other);
    assert!(try_open_log(&files, path).is_err(), "log creation must fail midway");
    kill_log(try_open_log(&files, path).unwrap());
    files.take_calls();
    let log = try_open_log(&files, path).unwrap();
    assert_eq!(log.incarnation(), 7);
    let calls = files.take_calls();
    let at = |call: &str| calls.iter().position(|made| made == call).unwrap();
    let named = at("rename to segment-0000000000000001");
    assert_eq!(
        calls[named - 1..=named + 1],
        ["rename to segment-0000000000000001.tmp", &calls[named], "sync directory ."]
    );
}

/// Covers hazard 3 in `mod.rs`.
#[test]
fn readers_see_nothing_before_the_fsync() {
    for failing in ["write segment", "sync segment"] {
        let (directory, files) = (directory(), Observed::default());
        let mut storage = open_in(&files, directory.path()).unwrap();
        storage.write(&Ready { hard_state: Some(hard_state(1, 1, 0)), ..ready_of(run(1, 1, 24)) }).unwrap();
        files.fail_once(failing, io::ErrorKind::Other);
        let next = Ready { hard_state: Some(hard_state(2, 2, 24)), ..ready_of(run(2, 25, 28)) };
        assert!(storage.write(&next).is_err());
        let reader = storage.reader();
        assert_eq!(reader.last_index().unwrap(), LogIndex(24), "{failing}");
        assert_eq!(reader.hard_state(), hard_state(1, 1, 0), "{failing}");
    }
}

/// Covers hazard 4 in `mod.rs`.
#[test]
fn segment_is_renamed_into_place_only_after_it_is_synced() {
    let (directory, files) = (directory(), Observed::default());
    drop(open_in(&files, &directory.path().join("new")).unwrap());
    let calls = files.take_calls();
    let above = calls.iter().take_while(|call| call.starts_with("sync directory")).count();
    assert!(above > 0, "ancestor directories must be fsynced first");
    let expected = [
        "remove spare-0000000000000000.tmp",
        "create spare-0000000000000000.tmp",
        "write spare-0000000000000000.tmp",
        "sync spare-0000000000000000.tmp",
        "rename to spare-0000000000000000",
        "write spare-0000000000000000", // The index zone.
        "write spare-0000000000000000", // The data zone.
        "sync spare-0000000000000000",
        "rename to segment-0000000000000001",
        "sync directory .",
    ];
    assert_eq!(calls[above..above + expected.len()], expected);
}

/// Covers hazard 4 in `mod.rs`.
#[test]
fn temporary_files_are_removed_on_opening() {
    let directory = directory();
    killed_log(directory.path(), 3);
    for name in
        ["spare-0000000000000009.tmp", "snapshot-0000000000-00000000000000000002-00000000000000000001.tmp"]
    {
        fs::write(directory.path().join(name), "half").unwrap();
    }
    let storage = open(directory.path());
    assert_eq!(held(&storage), "1@1 2@1 3@1");
    assert!(names(directory.path()).iter().all(|name| !name.ends_with(".tmp")));
}

/// Covers hazard 4 in `mod.rs`.
#[test]
fn log_reopens_after_crash_before_first_frame() {
    let directory = directory();
    kill_log(try_open_log(&Observed::default(), directory.path()).unwrap());
    let storage = open(directory.path());
    assert_eq!((held(&storage), storage.incarnation()), ("nothing after 0".to_owned(), 7));
}

/// Covers hazard 5 in `mod.rs`.
#[test]
fn stale_frames_in_a_recycled_segment_are_ignored() {
    let directory = directory();
    let mut storage = open(directory.path());
    let mut tails_before_old_frames = 0;
    for index in 1..=600 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
        if index % 60 == 0 {
            storage.write(&vote(hard_state(1, 1, index))).unwrap();
            storage.compact(snapshot_at(1, index), 0).unwrap();
        }
        if index % 20 == 0 {
            kill(storage);
            let last = segments_of(directory.path()).pop().unwrap();
            let behind = bytes_of(&last, writes(&last).last().unwrap().end.data..16 << 10);
            tails_before_old_frames += u32::from(behind.windows(4).any(|bytes| bytes == b"@1.."));
            storage = open(directory.path());
            assert_eq!(storage.reader().last_index().unwrap(), LogIndex(index));
        }
    }
    assert!(tails_before_old_frames > 0, "no recycled segment contained stale frames");
}

/// Covers hazard 5 in `mod.rs`.
#[test]
fn segment_is_not_recycled_while_it_is_being_read() {
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=150 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    let held =
        storage.group.state.read().positions(LogIndex(1)).map(|(segment, _)| Arc::clone(segment)).unwrap();
    let before = fs::read(&held.path).unwrap();
    storage.compact(snapshot_at(1, 150), 0).unwrap();
    for index in 151..=300 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    let mut now = vec![0; before.len()];
    held.file.read_exact_at(&mut now, 0).unwrap();
    assert!(before == now, "the segment must be deleted, not overwritten");
}

/// Covers hazard 6 in `mod.rs`.
#[cfg(unix)]
#[test]
fn segments_have_no_holes() {
    use std::os::unix::fs::MetadataExt as _;
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=60 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    for path in segments_of(directory.path()) {
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!(metadata.len(), 16 << 10);
        assert!(metadata.blocks() * 512 >= metadata.len(), "{} has holes", path.display());
    }
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn full_disk_rejects_entries_but_persists_votes() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    files.fail_always("create spare", io::ErrorKind::StorageFull);
    // Creating a spare file fails both when the segment is half full and when it is full.
    let mut index = 0;
    let error = loop {
        match storage.stage(&ready_of(run_of_bytes(1, index + 1, index + 1, 300))) {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
        storage.sync().unwrap();
    };
    let StorageError::Full(error) = error else { panic!("unexpected error: {error}") };
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(error.to_string().starts_with("cannot create "), "{error}");
    for term in 2..12 {
        storage.write(&vote(hard_state(term, 2, 1))).unwrap();
    }
    assert_eq!(
        storage.reader().last_index().unwrap(),
        LogIndex(index),
        "rejected entries must not be stored"
    );

    // After the disk has room again, the same entries are accepted.
    files.fail_no_more();
    storage.write(&ready_of(run_of_bytes(11, index + 1, index + 1, 300))).unwrap();
    kill(storage);
    let storage = open(directory.path());
    assert_eq!(storage.reader().last_index().unwrap(), LogIndex(index + 1));
    assert_eq!(storage.reader().hard_state(), hard_state(11, 2, 1));
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn votes_at_end_of_segment_are_recovered() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    files.fail_always("create spare", io::ErrorKind::StorageFull);
    let last = (1..).take_while(|term| storage.write(&vote(hard_state(*term, 2, 0))).is_ok()).last().unwrap();
    kill(storage);
    assert_eq!(open(directory.path()).reader().hard_state(), hard_state(last, 2, 0));
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn frame_is_rewritten_in_place_after_a_disk_full_error() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    files.fail_once("write segment", io::ErrorKind::StorageFull);
    assert!(matches!(storage.write(&ready_of(run(1, 2, 2))), Err(StorageError::Full(_))));
    assert_eq!(held(&storage), "1@1", "the failed write must not be visible");
    storage.sync().unwrap();
    assert_eq!(held(&storage), "1@1 2@1");
    kill(storage);
    assert_eq!(held(&open(directory.path())), "1@1 2@1");
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn close_discards_partial_write() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    storage.stage(&ready_of(run_of_bytes(1, 2, 3, 3000))).unwrap();
    storage.log.writer().unwrap().staged.write(1).unwrap();
    drop(storage);
    assert_eq!(held(&open(directory.path())), "1@1");
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn torn_retry_with_more_frames_is_discarded() {
    let directory = directory();
    let mut storage = open(directory.path());
    let path = segment(directory.path(), 1);
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    let (before, at) = (fs::read(&path).unwrap(), writes(&path)[0].end);
    storage.stage(&ready_of(run(1, 2, 3))).unwrap();
    storage.log.writer().unwrap().staged.write(1).unwrap();
    let (first, record) = (fs::read(&path).unwrap(), to_usize(at.data)..to_usize(writes(&path)[1].entries));
    storage.write(&ready_of(run(1, 4, 99))).unwrap();
    kill(storage);
    // Simulate a first attempt that never reached the index zone, and whose record is all that survives of it
    // in the data zone.
    overwrite(&path, at.index, &before[to_usize(at.index)..][..16]);
    overwrite(&path, at.data, &first[record]);
    assert!(crate::inspect(directory.path()).unwrap().log.is_ok());
    assert_eq!(held(&open(directory.path())), "1@1");
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn confirmation_that_half_fills_a_segment_preallocates_the_next() {
    for bytes in (5800..6000).step_by(16) {
        let directory = directory();
        let mut storage = open(directory.path());
        storage.write(&ready_of(run_of_bytes(1, 1, 1, bytes))).unwrap();
        storage.log.writer().unwrap().confirm().unwrap();
        let has_spare = names(directory.path()).iter().any(|name| name.starts_with("spare"));
        assert_eq!(has_spare, storage.log.writer().unwrap().staged.is_half_full(), "{bytes}");
    }
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn stale_disk_full_error_is_not_reported() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    files.fail_always("create spare", io::ErrorKind::StorageFull);
    let mut index = 0;
    while storage.log.writer().unwrap().background.failure().is_none() {
        index += 1;
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    files.fail_no_more();
    storage.check_space().unwrap();
}

/// Covers hazard 8 in `mod.rs`.
#[test]
fn disk_full_is_reported_early_if_preallocation_fails() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    files.fail_always("create spare", io::ErrorKind::StorageFull);
    let mut index = 0;
    while storage.check_space().is_ok() {
        index += 1;
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    let after = (1..).take_while(|more| {
        storage.write(&ready_of(run_of_bytes(1, index + more, index + more, 300))).is_ok()
    });
    let after = after.count() as u64;
    assert!(after * 3 > index, "{after} entries still fit after {index}");
    storage.reclaim_space();
    assert!(storage.check_space().is_err());
    files.fail_no_more();
    storage.reclaim_space();
    storage.check_space().unwrap();
}
