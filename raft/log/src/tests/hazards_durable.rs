//! Tests the order in which data becomes durable.

use std::fs;

use super::{files::*, *};

#[test]
fn empty_log_keeps_id_after_crash_during_open() {
    let directory = directory();
    let id_after_opening = |seed| {
        let options =
            DiskOptions { overrides: Overrides { log_seed: Some(seed) }, ..options(&Observed::default()) };
        DiskLog::open(directory.path(), options, logger()).unwrap().open.shared.log
    };
    assert_eq!(id_after_opening(1), 1);
    let segment = segments_of(directory.path()).remove(0);
    fs::rename(&segment, segment.with_extension("tmp")).unwrap();
    assert_eq!(id_after_opening(2), 1);
}

/// Covers hazard 9 in `mod.rs`.
#[test]
fn vote_survives_crash_and_segment_deletion() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&vote(hard_state(5, 3, 0))).unwrap();
    kill(storage);
    let mut storage = open(directory.path());
    assert_eq!(storage.reader().hard_state(), hard_state(5, 3, 0));
    for index in 1..=100 {
        storage.write(&ready_of(run_of_bytes(5, index, index, 300))).unwrap();
    }
    storage.compact(snapshot_at(5, 100), 0).unwrap();
    kill(storage);
    assert_eq!(open(directory.path()).reader().hard_state(), hard_state(5, 3, 0));
}

/// Covers hazard 9 in `mod.rs`.
#[test]
fn commit_index_is_persisted_with_next_write() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.write(&Ready { hard_state: Some(hard_state(1, 1, 0)), ..ready_of(run(1, 1, 2)) }).unwrap();
    files.take_calls();
    let commit = Ready { hard_state: Some(hard_state(1, 1, 2)), ..Ready::default() };
    storage.write(&commit).unwrap();
    assert!(files.take_calls().is_empty());
    storage.write(&ready_of(run(1, 3, 3))).unwrap();
    kill(storage);
    assert_eq!(open(directory.path()).reader().hard_state(), hard_state(1, 1, 2));
}

/// Covers hazard 10 in `mod.rs`.
#[test]
fn segments_are_removed_only_after_the_snapshot_is_durable() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    for index in 1..=100 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    files.take_calls();
    save(&storage, &snapshot_at(1, 100)).unwrap();
    storage.compact(snapshot_at(1, 100), 3).unwrap();
    let calls = files.take_calls();
    let at = |start: &str| calls.iter().position(|call| call.starts_with(start)).unwrap();
    let gone = calls
        .iter()
        .position(|call| call.starts_with("remove segment") || call.starts_with("rename to spare"));
    assert!(at("sync snapshot") < at("rename to snapshot"), "{calls:?}");
    assert!(at("rename to snapshot") < at("sync directory"), "{calls:?}");
    assert!(at("sync directory") < at("write segment"), "{calls:?}");
    assert!(at("write segment") < at("sync segment"), "{calls:?}");
    assert!(at("sync segment") < gone.unwrap(), "{calls:?}");
}

/// Covers hazard 10 in `mod.rs`.
#[test]
fn segments_that_reappear_after_a_crash_are_removed_again() {
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=150 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    let old: Vec<_> =
        segments_of(directory.path()).into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect();
    storage.compact(snapshot_at(1, 150), 1).unwrap();
    storage.write(&ready_of(run(1, 151, 151))).unwrap();
    kill(storage);
    // Restore all old segments except the second.
    let needed = segments_of(directory.path());
    for (contents, path) in old.iter().enumerate().filter(|(at, _)| *at != 1).map(|(_, old)| old) {
        if !needed.contains(path) {
            fs::write(path, contents).unwrap();
        }
    }
    assert_eq!(held(&open(directory.path())), "150@1 151@1");
    assert_eq!(segments_of(directory.path()), needed, "obsolete segments must be removed again");
}

/// Covers hazard 11 in `mod.rs`.
#[test]
fn replaced_tail_stays_replaced() {
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=60 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    // The replaced entries are in an older segment than the current one.
    storage.write(&ready_of(run(2, 4, 5))).unwrap();
    assert_eq!(held(&storage), "1@1 2@1 3@1 4@2 5@2");
    kill(storage);
    let mut storage = open(directory.path());
    assert_eq!(held(&storage), "1@1 2@1 3@1 4@2 5@2");
    // The result is the same after the segments with the replaced entries were removed.
    storage.write(&vote(hard_state(2, 1, 4))).unwrap();
    storage.compact(snapshot_at(1, 3), 0).unwrap();
    kill(storage);
    assert_eq!(held(&open(directory.path())), "4@2 5@2");
}

/// Covers hazard 11 in `mod.rs`.
#[test]
fn committed_entries_are_not_replaced() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&Ready { hard_state: Some(hard_state(1, 1, 3)), ..ready_of(run(1, 1, 5)) }).unwrap();
    let error = storage.stage(&ready_of(run(2, 3, 4))).unwrap_err().to_string();
    assert!(error.contains("entry 3@2 would replace a committed one"), "{error}");
    assert!(storage.stage(&ready_of(run(2, 7, 7))).is_err(), "a gap must be rejected");
    storage.write(&ready_of(run(2, 4, 4))).unwrap();
    assert_eq!(held(&storage), "1@1 2@1 3@1 4@2", "rejected entries must not be stored");
}

/// Covers hazard 12 in `mod.rs`.
#[test]
fn snapshot_file_without_a_log_record_is_discarded() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    save(&storage, &snapshot_at(1, 5)).unwrap();
    kill(storage);
    let storage = open(directory.path());
    assert!(storage.reader().snapshot().unwrap().is_none());
    assert_eq!(held(&storage).split(' ').count(), 9);
    assert!(!names(directory.path()).iter().any(|name| name.starts_with("snapshot")), "orphaned snapshot");
}

/// Covers hazard 12 in `mod.rs`.
#[test]
fn one_older_snapshot_is_kept() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    for index in [2, 4, 6, 8] {
        storage.compact(snapshot_at(1, index), 0).unwrap();
    }
    let snapshots: Vec<_> =
        names(directory.path()).into_iter().filter(|name| name.starts_with("snapshot")).collect();
    let expected = [6, 8].map(|index| format!("snapshot-0000000000-{index:020}-{:020}", 1));
    assert_eq!(snapshots, expected);
}

/// Covers hazard 12 in `mod.rs`.
#[test]
fn corrupt_snapshot_is_rejected() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    storage.compact(snapshot_at(1, 5), 0).unwrap();
    let path = snapshot_path(directory.path(), EntryId::new(1, 5));
    let good = fs::read(&path).unwrap();
    let reader = storage.reader();
    drop(storage);
    for offset in 0..good.len() {
        let mut bad = good.clone();
        bad[offset] ^= 4;
        fs::write(&path, bad).unwrap();
        assert!(try_open(directory.path()).is_err(), "offset {offset}");
        let read = reader.snapshot().map(|snapshot| snapshot.unwrap().data.to_bytes());
        assert!(!matches!(read, Ok(Ok(_))), "offset {offset}");
    }
    fs::write(&path, &good[..good.len() - 9]).unwrap();
    assert!(try_open(directory.path()).is_err());
    fs::remove_file(&path).unwrap();
    assert!(try_open(directory.path()).is_err());
    fs::write(&path, good).unwrap();
    assert_eq!(snapshot_in(&open(directory.path())), snapshot_at(1, 5));
}

/// Covers hazard 13 in `mod.rs`.
#[test]
fn no_frame_in_a_new_segment_before_the_old_one_is_durable() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    storage.stage(&ready_of(run_of_bytes(1, 1, 1, 6000))).unwrap();
    files.take_calls();
    storage.stage(&ready_of(run_of_bytes(1, 2, 2, 6000))).unwrap();
    storage.sync().unwrap();
    let calls = files.take_calls();
    let at = |start: &str| calls.iter().position(|call| call.starts_with(start)).unwrap();
    assert!(at("sync segment-0000000000000001") < at("rename to segment-0000000000000002"), "{calls:?}");
    let named = at("rename to segment-0000000000000002");
    assert_eq!(calls[named + 1], "sync directory .");
    assert_eq!(calls[named + 2], "write segment-0000000000000001", "the old segment must be sealed");
    assert!(named < at("write segment-0000000000000002"), "{calls:?}");
    kill(storage);
    assert_eq!(held(&open(directory.path())), "1@1 2@1");
}

/// Covers hazard 17 in `mod.rs`.
#[test]
fn write_does_not_change_file_size() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    let size = fs::metadata(segment(directory.path(), 1)).unwrap().len();
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    assert_eq!(fs::metadata(segment(directory.path(), 1)).unwrap().len(), size);
    let calls = files.take_calls();
    assert!(!calls.iter().any(|call| call.starts_with("resize")), "{calls:?}");
}
