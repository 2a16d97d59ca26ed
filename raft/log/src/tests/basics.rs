//! Tests the log in the absence of faults.

use std::fs;

use super::{files::*, *};
use crate::format::{
    entry::Position,
    record::{Head, Offsets, WriteSize},
};

#[test]
fn new_log_is_empty_with_initial_membership() {
    let directory = directory();
    let storage = open(directory.path());
    let state = storage.reader().initial_state().unwrap();
    assert_eq!((state.hard_state, state.membership), (HardState::default(), initial_members()));
    assert_eq!(held(&storage), "nothing after 0");
    assert!(storage.reader().snapshot().unwrap().is_none());
}

#[test]
fn synced_writes_survive_reopening() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&Ready { hard_state: Some(hard_state(2, 1, 0)), ..ready_of(run(2, 1, 3)) }).unwrap();
    storage.write(&ready_of(run(2, 4, 4))).unwrap();
    kill(storage);
    for _ in 0..3 {
        let storage = open(directory.path());
        assert_eq!(held(&storage), "1@2 2@2 3@2 4@2");
        assert_eq!(storage.reader().hard_state(), hard_state(2, 1, 0));
    }
}

#[test]
fn staged_writes_are_invisible_until_synced() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.stage(&ready_of(run(1, 1, 3))).unwrap();
    assert_eq!(held(&storage), "nothing after 0");
    storage.sync().unwrap();
    assert_eq!(held(&storage), "1@1 2@1 3@1");
}

#[test]
fn staged_readys_share_one_fsync() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    files.take_calls();
    storage.stage(&ready_of(run(1, 1, 3))).unwrap();
    storage.stage(&ready_of(run(2, 2, 5))).unwrap();
    storage.stage(&vote(hard_state(3, 2, 1))).unwrap();
    assert!(files.take_calls().is_empty(), "staging writes nothing");
    storage.sync().unwrap();
    assert_eq!(
        files.take_calls(),
        ["write", "write", "sync"].map(|verb| format!("{verb} segment-0000000000000001"))
    );
    storage.sync().unwrap();
    assert!(files.take_calls().is_empty(), "sync must be a no-op when nothing is staged");
    kill(storage);
    let storage = open(directory.path());
    assert_eq!(held(&storage), "1@1 2@2 3@2 4@2 5@2");
    assert_eq!(storage.reader().hard_state(), hard_state(3, 2, 1));
}

#[test]
fn vote_with_an_empty_entry_batch_is_persisted() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&Ready { hard_state: Some(hard_state(4, 2, 0)), ..ready_of(Entries::EMPTY) }).unwrap();
    kill(storage);
    assert_eq!(open(directory.path()).reader().hard_state(), hard_state(4, 2, 0));
}

#[test]
fn log_spans_many_segments() {
    let directory = directory();
    let mut storage = open(directory.path());
    let mut expected = Vec::new();
    for index in 1..=200 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
        expected.push(format!("{index}@1"));
    }
    assert!(segments(directory.path()) > 4, "{:?}", names(directory.path()));
    assert_eq!(held(&storage), expected.join(" "));
    kill(storage);
    assert_eq!(held(&open(directory.path())), expected.join(" "));
}

#[test]
fn frame_larger_than_a_segment_is_written_and_recovered() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run_of_bytes(1, 1, 3, 40_000))).unwrap();
    storage.write(&ready_of(run(1, 4, 4))).unwrap();
    assert_eq!(held(&storage), "1@1 2@1 3@1 4@1");
    kill(storage);
    assert_eq!(held(&open(directory.path())), "1@1 2@1 3@1 4@1");
}

#[test]
fn reads_are_bounded_by_size_and_last_index() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run_of_bytes(1, 1, 9, 100))).unwrap();
    let reader = storage.reader();
    let ids =
        |first, last, bytes| reader.entries(LogIndex(first), LogIndex(last), bytes).unwrap().to_string();
    let one = Entry::OVERHEAD + 100;
    assert_eq!(ids(3, 9, 0), "[3@1]");
    assert_eq!(ids(3, 9, 2 * one), "[3@1 4@1]");
    assert_eq!(ids(3, 9, 3 * one - 1), "[3@1 4@1]");
    assert_eq!(ids(8, 99, usize::MAX), "[8@1 9@1]");
    assert_eq!(ids(8, 8, usize::MAX), "[8@1]");
    assert!(matches!(reader.entries(LogIndex(10), LogIndex(10), 1), Err(StorageError::Unavailable(_))));
    assert!(matches!(reader.entries(LogIndex(0), LogIndex(1), 1), Err(StorageError::Compacted(_))));
}

#[test]
fn compaction_drops_what_the_snapshot_contains() {
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=150 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    storage.write(&vote(hard_state(1, 1, 150))).unwrap();
    let before = segments(directory.path());
    let snapshot = snapshot_at(1, 140);
    save(&storage, &snapshot).unwrap();
    storage.compact(snapshot.clone(), 5).unwrap();
    for life in 0..3 {
        assert_eq!(held(&storage).split(' ').next(), Some("136@1"), "restart {life}");
        assert_eq!(storage.reader().term(LogIndex(135)).unwrap(), Term(1));
        assert!(matches!(storage.reader().term(LogIndex(134)), Err(StorageError::Compacted(_))));
        assert_eq!(snapshot_in(&storage), snapshot);
        assert!(segments(directory.path()) < before, "{:?}", names(directory.path()));
        drop(storage);
        storage = open(directory.path());
    }
}

#[test]
fn leader_snapshot_replaces_log() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    let install = Ready {
        snapshot: Some(Box::new(snapshot_at(3, 20))),
        hard_state: Some(hard_state(3, 2, 20)),
        ..ready_of(run(3, 21, 22))
    };
    storage.write(&install).unwrap();
    storage.write(&ready_of(run(3, 23, 23))).unwrap();
    kill(storage);
    let storage = open(directory.path());
    assert_eq!(held(&storage), "21@3 22@3 23@3");
    assert_eq!(storage.reader().term(LogIndex(20)).unwrap(), Term(3));
    assert_eq!(snapshot_in(&storage), snapshot_at(3, 20));
}

/// Replay relies on `contains` to decide whether a corrupt copy of an entry can fall back to the original.
#[test]
fn contains_is_false_for_another_term_and_for_the_snapshot_index() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage
        .write(&Ready {
            snapshot: Some(Box::new(snapshot_at(3, 20))),
            hard_state: Some(hard_state(4, 2, 20)),
            ..ready_of(run(3, 21, 21))
        })
        .unwrap();
    let contains = |(term, index)| storage.group.state.read().contains(EntryId::new(term, index));
    assert_eq!([(3, 20), (3, 21), (4, 21), (3, 22)].map(contains), [false, true, false, false]);
}

#[test]
fn incarnation_is_stable_per_log_and_differs_between_logs() {
    let (one, other) = (directory(), directory());
    let by_chance = DiskOptions { overrides: Overrides::default(), ..options(&Observed::default()) };
    let incarnation = |path: &Path| open_with(by_chance.clone(), path, logger()).unwrap().incarnation();
    assert_eq!(incarnation(one.path()), incarnation(one.path()));
    assert_ne!(incarnation(one.path()), incarnation(other.path()));
}

/// The incarnation serves as a node ID, which JavaScript must be able to read from a JSON status.
#[test]
fn new_incarnation_fits_in_53_bits_and_an_existing_one_is_kept() {
    let incarnation = |path: &Path, log_seed| {
        let options = DiskOptions { overrides: Overrides { log_seed }, ..options(&Observed::default()) };
        open_with(options, path, logger()).unwrap().incarnation()
    };
    for _ in 0..8 {
        assert!((1..1 << 53).contains(&incarnation(directory().path(), None)));
    }
    let existing = directory();
    assert_eq!(incarnation(existing.path(), Some(u64::MAX)), u64::MAX);
    assert_eq!(incarnation(existing.path(), None), u64::MAX);
}

#[test]
fn background_thread_preallocates_segments() {
    let directory = directory();
    let background = DiskOptions { overrides: Overrides::default(), ..options(&Observed::default()) };
    let open = || open_with(background.clone(), directory.path(), logger()).unwrap();
    let mut storage = open();
    for index in 1..=300 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
        if index % 100 == 0 {
            storage.write(&vote(hard_state(1, 1, index))).unwrap();
            storage.compact(snapshot_at(1, index), 10).unwrap();
        }
    }
    drop(storage);
    assert!(held(&open()).starts_with("291@1 "));
    assert!(segments(directory.path()) <= 2, "{:?}", names(directory.path()));
}

/// A file system panic while creating a spare file must not stop the log, regardless of which thread it
/// occurs on.
#[test]
fn log_survives_background_thread_panic() {
    let (directory, files) = (directory(), Observed::default());
    drop(open_in(&files, directory.path()).unwrap());
    for name in names(directory.path()).iter().filter(|name| name.starts_with("spare")) {
        fs::remove_file(directory.path().join(name)).unwrap();
    }
    files.panic_once("create spare");
    let mut storage = open_with(
        DiskOptions { overrides: Overrides::default(), ..options(&files) },
        directory.path(),
        logger(),
    )
    .unwrap();
    for index in 1..=100 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    assert!(segments(directory.path()) > 2);
}

#[test]
fn segments_are_zero_filled_only_if_none_can_be_recycled() {
    let (directory, files) = (directory(), Observed::default());
    let mut storage = open_in(&files, directory.path()).unwrap();
    let zeros = |storage: &mut DiskStorage, first: u64, last: u64| {
        files.take_calls();
        for index in first..=last {
            storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
        }
        files.take_calls().iter().filter(|call| call.starts_with("create spare")).count()
    };
    // Seventeen of these entries fill half a segment, and thirty a whole one.
    assert_eq!(zeros(&mut storage, 1, 15), 0);
    assert_eq!(zeros(&mut storage, 16, 35), 1);
    assert_eq!(zeros(&mut storage, 36, 125), 3, "one zero-fill per new segment");
    storage.compact(snapshot_at(1, 125), 0).unwrap();
    assert_eq!(zeros(&mut storage, 126, 240), 0, "old segments must be recycled");
    assert!(zeros(&mut storage, 241, 330) > 0);
}

#[test]
fn out_of_range_segment_size_is_rejected() {
    for segment_bytes in [DiskOptions::SEGMENT_BYTES_MIN - 1, DiskOptions::SEGMENT_BYTES_MAX + 1, u64::MAX] {
        let options = DiskOptions { segment_bytes, ..options(&Observed::default()) };
        let error = open_with(options, directory().path(), logger()).err().unwrap().to_string();
        assert_eq!(error, format!("segment_bytes must be between 16 KiB and 32 GiB, but is {segment_bytes}"));
    }
    let last = DiskOptions::SEGMENT_BYTES_MAX - 16;
    assert_eq!(Position::new(last, 0).offset(), last);
    assert_eq!(Head::new(0, Offsets { index: 0, data: last }, &[]).start(), last);

    let directory = directory();
    let storage = open(directory.path());
    let size = WriteSize { record: 100, entries: DiskOptions::SEGMENT_BYTES_MAX };
    let error = storage.log.writer().unwrap().next_segment(size).unwrap_err().to_string();
    assert!(error.contains("exceeds the maximum segment size"), "{error}");
}

#[test]
fn undecodable_membership_is_rejected() {
    let directory = directory();
    let log = try_open_log(&Observed::default(), directory.path()).unwrap();
    let error =
        log.group(GroupId::DEFAULT, NodeId(1), Membership::of_voters([0, 1].map(NodeId))).err().unwrap();
    assert!(error.to_string().contains("invalid membership"), "{error}");
}

#[test]
fn log_on_disk_conforms() {
    let directory = directory();
    let open = |place: &str, initial_members| {
        let log = groups::open_log(&directory.path().join(place));
        let mut storage = log.group(GroupId::DEFAULT, NodeId(1), initial_members).unwrap();
        // A new group becomes durable with its first write.
        storage.sync().unwrap();
        storage
    };
    quorate_consensus::conformance::check_durable(open).unwrap();
}

/// The segments are small, so the background thread changes files during the check.
#[test]
#[cfg_attr(windows, ignore = "Windows cannot copy a locked file")]
fn log_on_disk_passes_check_sync() {
    let open = |directory: &Path, initial_members| {
        let options = DiskOptions { segment_bytes: 16 << 10, ..DiskOptions::default() };
        let log = DiskLog::open(directory, options, logger()).unwrap();
        log.group(GroupId::DEFAULT, NodeId(1), initial_members).unwrap()
    };
    quorate_consensus::conformance::check_sync(directory().path(), open).unwrap();
}
