//! Compatibility tests for the on-disk log: segments, the current snapshot, and every frame type.

use std::{collections::BTreeMap, ffi::OsString, fs, path::Path};

use quorate::{
    GroupId, NodeId,
    consensus::{
        ChangeStep, ConfChange, Context, Entries, Entry, EntryId, EntryKind, HardState, LogIndex, Membership,
        Proposal, Ready, Storage as _, StorageWriter as _, Term,
    },
    log::{DiskLog, DiskOptions, DiskStorage, OpenError, internals::Overrides},
    logging,
};

use crate::{files, samples::copy};

/// Golden logs produced by [`write`], oldest first.
const DIRECTORIES: [&str; 1] = ["log-4"];

/// Golden multi-group logs produced by [`write_groups`].
const GROUPS: [&str; 1] = ["groups-4"];

fn initial_members() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

fn open(directory: &Path) -> DiskStorage {
    open_log(directory).group(GroupId::DEFAULT, NodeId(1), initial_members()).unwrap()
}

fn open_log(directory: &Path) -> DiskLog {
    let options = DiskOptions {
        segment_bytes: DiskOptions::SEGMENT_BYTES_MIN,
        overrides: Overrides { log_seed: Some(7) },
        ..DiskOptions::default()
    };
    DiskLog::open(directory, options, logging::discard()).unwrap()
}

/// Returns entries `first..=last`. Every fifth is a no-op or a membership change, and the rest are commands
/// of about 250 bytes.
fn entries(term: u64, first: u64, last: u64) -> Entries {
    let entry = |index| {
        let id = EntryId::new(term, index);
        let change = ConfChange::single(ChangeStep::AddLearner(NodeId(index)));
        match index % 10 {
            0 => Entry::noop(id),
            5 => Proposal {
                kind: EntryKind::ConfChange,
                context: Context::new("context".into()),
                data: change.to_data(),
            }
            .into_entry(id),
            _ => Entry::command(id, id.to_string().repeat(60)),
        }
    };
    Entries::try_from((first..=last).map(entry).collect::<Vec<_>>()).unwrap()
}

fn hard_state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(2)), commit: LogIndex(commit), has_lost_entries: true }
}

fn ready(entries: Entries, hard_state: HardState) -> Ready {
    Ready { entries: vec![entries], hard_state: Some(hard_state), must_sync: true, ..Ready::default() }
}

/// Writes a multi-segment log with a snapshot at index 30 and a tail overwritten by a later leader.
fn write(directory: &Path) {
    let mut storage = open(directory);
    for first in [1, 11, 21, 31] {
        storage.write(&ready(entries(1, first, first + 9), hard_state(1, first - 1))).unwrap();
    }
    storage.write(&ready(entries(2, 38, 60), hard_state(2, 37))).unwrap();
    let mut membership = Membership::of_voters([1, 2, 4].map(NodeId));
    membership.learners = vec![NodeId(5)];
    let state = Box::new(|output: &mut dyn std::io::Write| output.write_all(b"the state up to entry 30"));
    let snapshot = storage.snapshot_saver().save(EntryId::new(1, 30), membership, state).unwrap();
    storage.compact(snapshot, 0).unwrap();
}

fn expect_log(storage: &DiskStorage) {
    let reader = storage.reader();
    assert_eq!(storage.incarnation(), 7);
    let initial = reader.initial_state().unwrap();
    assert_eq!(initial.hard_state, hard_state(2, 37));
    let snapshot = reader.snapshot().unwrap().unwrap();
    assert_eq!(snapshot.last, EntryId::new(1, 30));
    assert_eq!(snapshot.membership, initial.membership);
    assert_eq!(snapshot.membership.learners, [NodeId(5)]);
    assert_eq!(snapshot.data.to_bytes().unwrap(), "the state up to entry 30");
    assert_eq!(reader.first_index().unwrap(), LogIndex(31));
    let held = reader.entries(LogIndex(31), LogIndex(60), usize::MAX).unwrap();
    let expected = [entries(1, 31, 37), entries(2, 38, 60)];
    assert!(held.iter().eq(expected.iter().flat_map(|run| run.iter())), "{held:?}");
}

/// Returns the contents of a log's files, excluding the lock and spare files.
fn contents(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let files = files.map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap()));
    files.filter(|(name, _)| name != "lock" && !name.to_string_lossy().starts_with("spare")).collect()
}

/// Writes three groups and removes the second. The first fills so many segments that the others' data is
/// rewritten.
fn write_groups(directory: &Path) {
    let log = open_log(directory);
    let group = |id| log.group(GroupId(id), NodeId(1), initial_members()).unwrap();
    group(2).write(&ready(entries(1, 1, 2), hard_state(1, 1))).unwrap();
    log.remove_group(GroupId(2), NodeId(1)).unwrap();
    group(3).write(&ready(entries(4, 1, 5), hard_state(5, 2))).unwrap();
    let mut first = group(1);
    for index in 1..=350 {
        first.write(&ready(entries(1, index, index), hard_state(1, index))).unwrap();
        if index % 50 == 0 {
            let state = Box::new(|output: &mut dyn std::io::Write| output.write_all(b"a state"));
            let snapshot =
                first.snapshot_saver().save(EntryId::new(1, index), initial_members(), state).unwrap();
            first.compact(snapshot, 5).unwrap();
        }
    }
}

fn expect_groups(log: &DiskLog) {
    assert_eq!(log.groups().unwrap(), [1, 3].map(GroupId));
    let removed = log.group(GroupId(2), NodeId(1), initial_members());
    assert!(matches!(removed, Err(OpenError::GroupRemoved { .. })));
    for (id, expected, last) in
        [(1, entries(1, 346, 350), hard_state(1, 350)), (3, entries(4, 1, 5), hard_state(5, 2))]
    {
        let storage = log.group(GroupId(id), NodeId(1), initial_members()).unwrap();
        let reader = storage.reader();
        let (first, end) = (expected[0].id.index, expected[expected.len() - 1].id.index);
        assert_eq!((reader.first_index().unwrap(), reader.last_index().unwrap()), (first, end));
        assert!(reader.entries(first, end, usize::MAX).unwrap().iter().eq(expected.iter()));
        assert_eq!(reader.hard_state(), last);
    }
}

#[test]
fn logs_of_several_groups_hold_what_was_written() {
    check_log(GROUPS[GROUPS.len() - 1], write_groups);
    for log in GROUPS.into_iter().flat_map(files::all) {
        let directory = tempfile::tempdir().unwrap();
        copy(&log, directory.path());
        expect_groups(&open_log(directory.path()));
    }
}

#[test]
fn groups_can_be_created_in_logs_of_every_version() {
    for log in DIRECTORIES.into_iter().flat_map(files::all) {
        let directory = tempfile::tempdir().unwrap();
        copy(&log, directory.path());
        for last in 1..=3 {
            let opened = open_log(directory.path());
            expect_log(&opened.group(GroupId::DEFAULT, NodeId(1), initial_members()).unwrap());
            let mut storage = opened.group(GroupId(5), NodeId(1), initial_members()).unwrap();
            assert_eq!(storage.reader().last_index().unwrap(), LogIndex(last - 1), "{log:?}");
            storage.write(&ready(entries(1, last, last), hard_state(1, last))).unwrap();
        }
    }
}

#[test]
fn logs_of_every_version_hold_what_was_written() {
    check_log(DIRECTORIES[DIRECTORIES.len() - 1], write);
    for log in DIRECTORIES.into_iter().flat_map(files::all) {
        let directory = tempfile::tempdir().unwrap();
        copy(&log, directory.path());
        let mut storage = open(directory.path());
        expect_log(&storage);
        // The old log must also accept new writes.
        let ready = Ready { entries: vec![entries(3, 61, 99)], must_sync: true, ..Ready::default() };
        storage.write(&ready).unwrap();
        drop(storage);
        assert_eq!(open(directory.path()).reader().last_index().unwrap(), LogIndex(99), "{log:?}");
    }
}

/// Checks that the current encoding matches the latest golden log.
fn check_log(latest: &str, write: impl Fn(&Path)) {
    let made = tempfile::tempdir().unwrap();
    write(made.path());
    if files::releases_with(latest).is_empty()
        && let Some(directory) = files::to_add(latest)
    {
        copy(made.path(), &directory);
    }
    let latest = files::all(latest).pop().unwrap();
    assert!(
        contents(made.path()) == contents(&latest),
        "the log's format has changed: give it a new version, go on reading this one, and add a log for the new one"
    );
}
