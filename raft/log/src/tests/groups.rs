//! Tests multiple groups sharing one log.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering},
};

use super::{files::*, *};

pub(super) fn open_log(directory: &Path) -> DiskLog {
    try_open_log(&Observed::default(), directory).unwrap()
}

fn group(log: &DiskLog, id: u32) -> DiskStorage {
    log.group(GroupId(id), NodeId(1), initial_members()).unwrap()
}

#[test]
fn groups_share_one_write_and_flush_but_keep_separate_logs() {
    let (directory, files) = (directory(), Observed::default());
    let log = try_open_log(&files, directory.path()).unwrap();
    let mut groups = [3, 0, 7].map(|id| group(&log, id));
    files.take_calls();
    for (at, storage) in groups.iter_mut().enumerate() {
        let (term, last) = (at as u64 + 1, at as u64 + 2);
        storage
            .stage(&Ready { hard_state: Some(hard_state(term, 2, 1)), ..ready_of(run(term, 1, last)) })
            .unwrap();
    }
    groups.iter_mut().for_each(|storage| storage.sync().unwrap());
    assert_eq!(
        files.take_calls(),
        ["write", "write", "sync"].map(|verb| format!("{verb} segment-0000000000000001"))
    );
    drop(groups);
    kill_log(log);
    let log = open_log(directory.path());
    assert_eq!(log.groups().unwrap(), [0, 3, 7].map(GroupId));
    for (at, id) in [3, 0, 7].into_iter().enumerate() {
        let (storage, term) = (group(&log, id), at as u64 + 1);
        assert!(held(&storage).ends_with(&format!(" {}@{term}", at + 2)), "{}", held(&storage));
        assert_eq!(storage.reader().hard_state(), hard_state(term, 2, 1));
    }
}

#[test]
fn votes_of_all_groups_share_one_fsync() {
    let (directory, files) = (directory(), Observed::default());
    let log = try_open_log(&files, directory.path()).unwrap();
    let mut groups = [1, 2, 3].map(|id| group(&log, id));
    files.take_calls();
    for storage in &mut groups {
        storage.stage(&vote(hard_state(1, 2, 0))).unwrap();
    }
    for storage in &mut groups {
        storage.sync().unwrap();
    }
    assert_eq!(files.take_calls().iter().filter(|call| call.starts_with("sync")).count(), 1);
}

#[test]
fn group_that_was_never_written_is_not_persisted() {
    let directory = directory();
    let log = open_log(directory.path());
    drop(group(&log, 5));
    drop(log);
    let log = open_log(directory.path());
    assert_eq!(log.groups().unwrap(), []);
    let others = Membership::of_voters([NodeId(1), NodeId(9)]);
    let storage = log.group(GroupId(5), NodeId(1), others.clone()).unwrap();
    assert_eq!(storage.reader().initial_state().unwrap().membership, others);
}

#[test]
fn group_cannot_be_opened_twice() {
    let directory = directory();
    let log = open_log(directory.path());
    let mut storage = group(&log, 1);
    let error = log.group(GroupId(1), NodeId(1), initial_members()).err().unwrap();
    assert!(matches!(error, OpenError::GroupInUse(GroupId(1))), "{error}");
    assert!(log.remove_group(GroupId(1), NodeId(1)).is_err());
    storage.stage(&ready_of(run(1, 1, 2))).unwrap();
    drop(storage);
    // The second storage contains the entry that the first one staged.
    let mut storage = group(&log, 1);
    assert_eq!(held(&storage), "1@1 2@1");
    storage.write(&ready_of(run(1, 3, 3))).unwrap();
}

#[test]
fn removed_replica_cannot_be_reopened() {
    let directory = directory();
    let (first, second) = (NodeId(1), NodeId(1 << 32 | 1));
    let mut log = open_log(directory.path());
    let mut storage = group(&log, 4);
    storage.write(&ready_of(run(1, 1, 3))).unwrap();
    storage.compact(snapshot_at(1, 2), 0).unwrap();
    drop(storage);
    log.remove_group(GroupId(4), first).unwrap();
    log.remove_group(GroupId(4), first).unwrap();
    for _ in 0..2 {
        assert_eq!(log.groups().unwrap(), []);
        assert!(!names(directory.path()).iter().any(|name| name.starts_with("snapshot")));
        let error = log.group(GroupId(4), first, initial_members()).err().unwrap();
        assert!(matches!(error, OpenError::GroupRemoved { .. }), "{error}");
        kill_log(log);
        log = open_log(directory.path());
    }
    let mut storage = log.group(GroupId(4), second, initial_members()).unwrap();
    assert_eq!(held(&storage), "nothing after 0");
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    drop(storage);
    assert!(log.group(GroupId(4), first, initial_members()).is_err(), "the old ID must stay rejected");
    log.remove_group(GroupId(4), first).unwrap();
    assert_eq!(held(&log.group(GroupId(4), second, initial_members()).unwrap()), "1@1");
}

#[test]
fn later_replica_replaces_removed_one() {
    let directory = directory();
    let log = open_log(directory.path());
    group(&log, 4).write(&ready_of(run(1, 1, 3))).unwrap();
    let later = NodeId(1 << 32 | 1);
    assert_eq!(log.replica(GroupId(4)).unwrap(), Some(NodeId(1)));
    log.remove_group(GroupId(4), NodeId(1)).unwrap();
    let mut storage = log.group(GroupId(4), later, initial_members()).unwrap();
    assert_eq!(held(&storage), "nothing after 0");
    storage.write(&ready_of(run(2, 1, 1))).unwrap();
    drop(storage);
    kill_log(log);
    let log = open_log(directory.path());
    assert!(log.group(GroupId(4), NodeId(1), initial_members()).is_err());
    assert_eq!(held(&log.group(GroupId(4), later, initial_members()).unwrap()), "1@2");
}

#[test]
fn wrong_replica_id_leaves_log_unchanged() {
    let directory = directory();
    let log = open_log(directory.path());
    for id in [0, 4] {
        group(&log, id).write(&ready_of(run(1, 1, 3))).unwrap();
        for other in [NodeId(2), NodeId(1 << 32 | 2), NodeId(2 << 32 | 1)] {
            let error = log.group(GroupId(id), other, initial_members()).err().unwrap();
            assert!(matches!(error, OpenError::OtherReplica { .. }), "{error}");
            assert!(log.remove_group(GroupId(id), other).is_err());
        }
        assert_eq!(held(&group(&log, id)), "1@1 2@1 3@1");
    }
}

/// Covers hazard 2 in `mod.rs`.
#[test]
fn failed_fsync_fails_every_group() {
    let (directory, files) = (directory(), Observed::default());
    let log = try_open_log(&files, directory.path()).unwrap();
    let mut groups = [1, 2, 3].map(|id| group(&log, id));
    groups[0].write(&ready_of(run(1, 1, 1))).unwrap();
    files.fail_once("sync segment", io::ErrorKind::Other);
    for storage in &mut groups[1..] {
        storage.stage(&ready_of(run(1, 1, 1))).unwrap();
    }
    for storage in &mut groups {
        let error = storage.sync().unwrap_err().to_string();
        assert!(error.contains("cannot fsync"), "{error}");
    }
    files.take_calls();
    assert!(log.group(GroupId(9), NodeId(1), initial_members()).is_err());
    drop((groups, log));
    assert_eq!(files.take_calls(), [""; 0]);
}

/// Covers hazard 10 in `mod.rs`.
#[test]
fn segments_stay_as_long_as_any_group_needs_them() {
    let directory = directory();
    let log = open_log(directory.path());
    let (mut busy, mut quiet) = (group(&log, 1), group(&log, 2));
    quiet.write(&ready_of(run_of_bytes(1, 1, 2, 100))).unwrap();
    for index in 1..=100 {
        busy.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    busy.compact(snapshot_at(1, 100), 0).unwrap();
    assert_eq!(held(&quiet), "1@1 2@1");
    quiet.write(&ready_of(run(1, 3, 3))).unwrap();
    drop((busy, quiet));
    kill_log(log);
    let log = open_log(directory.path());
    assert_eq!(held(&group(&log, 2)), "1@1 2@1 3@1");
    assert_eq!(held(&group(&log, 1)), "nothing after 100");
}

/// Appends to and compacts `storage` until `count` more segments have been filled.
fn fill_segments(storage: &mut DiskStorage, count: u64) {
    let first = storage.reader().last_index().unwrap().0;
    for index in first + 1..=first + 30 * count {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
        if index.is_multiple_of(10) {
            storage.compact(snapshot_at(1, index), 0).unwrap();
        }
    }
}

/// Covers hazard 10 in `mod.rs`.
#[test]
fn idle_groups_do_not_pin_old_segments() {
    let directory = directory();
    let mut log = open_log(directory.path());
    let mut quiet = [10, 20, 30].map(|id| group(&log, id));
    for (at, storage) in quiet.iter_mut().enumerate() {
        let hard_state = Some(hard_state(at as u64 + 1, 2, 1));
        storage.write(&Ready { hard_state, ..ready_of(run_of_bytes(1, 1, 4, 50)) }).unwrap();
    }
    // One group is compacted, one contains only a vote, and one is removed.
    quiet[0].compact(snapshot_at(1, 1), 0).unwrap();
    group(&log, 40).write(&vote(hard_state(9, 3, 0))).unwrap();
    group(&log, 50).write(&ready_of(run(1, 1, 1))).unwrap();
    log.remove_group(GroupId(50), NodeId(1)).unwrap();
    drop(quiet);
    for life in 0..3 {
        fill_segments(&mut group(&log, 1), 12);
        assert!(segments(directory.path()) <= 6, "restart {life}: {:?}", names(directory.path()));
        assert!(segments_of(directory.path())[0] > segment(directory.path(), 6), "restart {life}");
        kill_log(log);
        log = open_log(directory.path());
        assert_eq!(log.groups().unwrap(), [1, 10, 20, 30, 40].map(GroupId));
        assert_eq!(held(&group(&log, 10)), "2@1 3@1 4@1");
        assert_eq!(snapshot_in(&group(&log, 10)), snapshot_at(1, 1));
        assert_eq!(held(&group(&log, 20)), "1@1 2@1 3@1 4@1");
        assert_eq!(group(&log, 30).reader().hard_state(), hard_state(3, 2, 1));
        let voted = group(&log, 40).reader().initial_state().unwrap();
        assert_eq!((voted.hard_state, voted.membership), (hard_state(9, 3, 0), initial_members()));
        assert!(log.group(GroupId(50), NodeId(1), initial_members()).is_err(), "the tombstone must survive");
    }
}

/// Uses more groups than garbage collection can copy in a single flush.
#[test]
fn staged_entries_survive_a_rewrite_of_their_group() {
    const ROUNDS: u64 = 40;
    let directory = directory();
    let log = open_log(directory.path());
    let mut busy = group(&log, 1);
    let mut quiet: Vec<_> = (2..150).map(|id| group(&log, id)).collect();
    for index in 1..=ROUNDS {
        fill_segments(&mut busy, 1);
        quiet.iter_mut().for_each(|storage| storage.stage(&ready_of(run(1, index, index))).unwrap());
        quiet[0].sync().unwrap();
    }
    let first = segments_of(directory.path()).remove(0);
    assert!(first > segment(directory.path(), 10), "{}", first.display());
    drop((busy, quiet));
    kill_log(log);
    let log = open_log(directory.path());
    let expected: Vec<_> = (1..=ROUNDS).map(|index| format!("{index}@1")).collect();
    for id in 2..150 {
        assert_eq!(held(&group(&log, id)), expected.join(" "), "group {id}");
    }
}

#[test]
fn tombstone_of_a_removed_replica_survives_segment_deletion() {
    let directory = directory();
    let mut log = open_log(directory.path());
    drop(group(&log, 2));
    log.remove_group(GroupId(2), NodeId(1)).unwrap();
    for count in 1..10 {
        fill_segments(&mut group(&log, 1), 1);
        kill_log(log);
        log = open_log(directory.path());
        assert!(log.group(GroupId(2), NodeId(1), initial_members()).is_err(), "after {count} segments");
    }
    assert!(segments_of(directory.path())[0] > segment(directory.path(), 3));
}

#[test]
fn gc_requests_snapshot_from_large_group() {
    let directory = directory();
    let log = open_log(directory.path());
    let (mut busy, mut long) = (group(&log, 1), group(&log, 2));
    let asked = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&asked);
    long.on_compaction_needed(Box::new(move || {
        count.fetch_add(1, Ordering::Relaxed);
    }));
    long.write(&ready_of(run_of_bytes(1, 1, 20, 300))).unwrap();
    fill_segments(&mut busy, 2);
    assert_eq!(asked.load(Ordering::Relaxed), 0, "the log is still small");
    while asked.load(Ordering::Relaxed) == 0 {
        assert!(segments(directory.path()) < 6, "no snapshot was requested");
        fill_segments(&mut busy, 1);
    }
    assert_eq!(segments_of(directory.path())[0], segment(directory.path(), 1));
    // The entries covered by the snapshot are too large to copy, so they are dropped once they pin old
    // segments.
    long.compact(snapshot_at(1, 20), 19).unwrap();
    assert_eq!(held(&long).split(' ').count(), 19);
    fill_segments(&mut busy, 6);
    assert!(segments_of(directory.path())[0] > segment(directory.path(), 6), "{:?}", names(directory.path()));
    assert_eq!(held(&long), "nothing after 20");
}

/// Covers hazard 10 in `mod.rs`.
#[test]
fn gc_copies_large_group_that_never_snapshots() {
    for (count, is_open) in [(20, true), (20, false), (100, false)] {
        let directory = directory();
        let log = open_log(directory.path());
        let (mut busy, mut failed) = (group(&log, 1), group(&log, 2));
        failed
            .write(&Ready {
                hard_state: Some(hard_state(1, 3, 0)),
                ..ready_of(run_of_bytes(1, 1, count, 300))
            })
            .unwrap();
        let (expected, failed) = (held(&failed), is_open.then_some(failed));
        for _ in 0..30 {
            fill_segments(&mut busy, 1);
            assert!(segments(directory.path()) as u64 <= 6 + count / 10, "{:?}", names(directory.path()));
        }
        drop((busy, failed));
        kill_log(log);
        let failed = group(&open_log(directory.path()), 2);
        assert_eq!((held(&failed), failed.reader().hard_state()), (expected, hard_state(1, 3, 0)));
    }
}

/// Covers hazard 10 in `mod.rs`.
#[test]
fn log_shrinks_despite_idle_groups_and_restarts() {
    let directory = directory();
    let log = open_log(directory.path());
    (2..22).for_each(|id| group(&log, id).write(&ready_of(run_of_bytes(1, 1, 1, 5000))).unwrap());
    drop(log);
    for _ in 0..100 {
        fill_segments(&mut group(&open_log(directory.path()), 1), 1);
        assert!(segments(directory.path()) <= 60, "{} segments for 100 kB", segments(directory.path()));
    }
}

#[test]
fn entries_retained_for_a_follower_are_dropped_at_the_size_limit() {
    let directory = directory();
    let log = open_log(directory.path());
    let (mut busy, mut long) = (group(&log, 1), group(&log, 2));
    long.write(&ready_of(run_of_bytes(1, 1, 20, 300))).unwrap();
    long.retain_kept_entries(40 * (16 << 10));
    long.compact(snapshot_at(1, 20), 19).unwrap();
    let mut count = 0;
    while held(&long) != "nothing after 20" {
        count = segments(directory.path());
        assert!(count < 50, "{:?}", names(directory.path()));
        fill_segments(&mut busy, 1);
    }
    assert!(count > 30, "entries were dropped at only {count} segments");
}
