//! Tests which data survives crashes and faults in the simulated file system.

use std::collections::BTreeSet;

use super::*;
use quorate_env::{File, FileSystem, OpenMode};

const LOG: &str = "/data/log";

/// Returns a disk with an empty, durable directory `/data`.
fn disk(seed: u64) -> SimulatedFileSystem {
    let disk = SimulatedFileSystem::new(seed);
    disk.create_directories(Path::new("/data")).unwrap();
    disk.sync_directory(Path::new("/")).unwrap();
    disk
}

fn create(disk: &SimulatedFileSystem, path: &str) -> Box<dyn File> {
    disk.open(Path::new(path), OpenMode::CreateNew).unwrap()
}

/// Creates a durable file with these contents.
fn durable(disk: &SimulatedFileSystem, contents: &[u8]) -> Box<dyn File> {
    let file = create(disk, LOG);
    assert_eq!(file.write_at(contents, 0).unwrap(), contents.len());
    file.sync_data().unwrap();
    disk.sync_directory(Path::new("/data")).unwrap();
    file
}

fn contents(disk: &SimulatedFileSystem) -> Vec<u8> {
    disk.contents(Path::new(LOG)).unwrap()
}

fn names(disk: &SimulatedFileSystem) -> Vec<String> {
    disk.files().iter().map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect()
}

#[test]
fn synced_data_survives_every_crash() {
    for seed in 0..50 {
        let disk = disk(seed);
        drop(durable(&disk, b"synced"));
        disk.restart();
        assert_eq!(contents(&disk), b"synced", "seed {seed}");
    }
}

#[test]
fn unsynced_pages_and_size_survive_a_crash_independently() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..400 {
        let disk = disk(seed);
        let file = durable(&disk, &[1; 2 * PAGE_BYTES]);
        file.write_at(&[2; 3 * PAGE_BYTES], 0).unwrap();
        disk.restart();
        let after = contents(&disk);
        let first_bytes: Vec<u8> = after.chunks(PAGE_BYTES).map(|page| page[0]).collect();
        outcomes.insert(first_bytes);
    }
    // Each of the first two pages has its old or new contents (4 outcomes). The third page is missing, is all
    // zeros because only the file size survived, or has its new contents (3 outcomes).
    assert_eq!(outcomes.len(), 4 * 3, "{outcomes:?}");
}

#[test]
fn page_tears_only_at_sector_boundaries() {
    let mut torn = 0;
    for seed in 0..200 {
        let disk = disk(seed);
        let file = durable(&disk, &[1; PAGE_BYTES]);
        file.write_at(&[2; PAGE_BYTES], 0).unwrap();
        disk.restart();
        let after = contents(&disk);
        assert!(after.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])), "seed {seed}");
        torn += u64::from(after.iter().any(|byte| *byte != after[0]));
    }
    assert!(torn > 10, "{torn} of 200 pages were torn");
}

#[test]
fn restart_with_chooses_whether_unsynced_data_survives() {
    for (unsynced, expected) in [(Unsynced::Lost, &b"old"[..]), (Unsynced::Kept, b"newer")] {
        let disk = disk(1);
        durable(&disk, b"old").write_at(b"newer", 0).unwrap();
        drop(create(&disk, "/data/other"));
        disk.restart_with(unsynced);
        assert_eq!(contents(&disk), expected);
        assert_eq!(names(&disk).len(), if unsynced == Unsynced::Lost { 1 } else { 2 });
    }
}

#[test]
fn name_is_lost_unless_its_directory_was_synced() {
    let disk = disk(1);
    let file = create(&disk, LOG);
    file.write_at(b"x", 0).unwrap();
    file.sync_all().unwrap();
    disk.restart_with(Unsynced::Lost);
    assert!(disk.files().is_empty(), "syncing a file does not sync its name");
}

#[test]
fn directory_is_lost_unless_its_parent_was_synced() {
    let disk = SimulatedFileSystem::new(1);
    disk.create_directories(Path::new("/a/b")).unwrap();
    drop(create(&disk, "/a/b/file"));
    disk.sync_directory(Path::new("/a/b")).unwrap();
    disk.sync_directory(Path::new("/a")).unwrap();
    disk.restart_with(Unsynced::Lost);
    assert!(disk.list(Path::new("/a")).is_err());
    assert!(disk.list(Path::new("/")).unwrap().is_empty());
}

#[test]
fn rename_is_atomic_across_a_crash() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..50 {
        let disk = disk(seed);
        durable(&disk, b"old");
        let file = create(&disk, "/data/new");
        file.write_at(b"new", 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_directory(Path::new("/data")).unwrap();
        disk.rename(Path::new("/data/new"), Path::new(LOG)).unwrap();
        assert_eq!(contents(&disk), b"new");
        disk.restart();
        outcomes.insert((names(&disk).len(), contents(&disk)));
    }
    assert_eq!(outcomes, BTreeSet::from([(2, b"old".to_vec()), (1, b"new".to_vec())]));
}

#[test]
fn crash_fails_all_operations_until_restart() {
    let disk = disk(1);
    let file = durable(&disk, b"");
    disk.fail_at(disk.statistics().operations() + 2, Fault::Crash);
    file.write_at(b"x", 0).unwrap();
    assert!(file.sync_data().unwrap_err().to_string().contains("crashed"));
    assert!(file.size().is_err() && disk.list(Path::new("/data")).is_err());
    assert!(disk.is_down());
    disk.restart();
    assert!(file.size().is_err(), "a crash invalidates open files");
    assert!(disk.list(Path::new("/data")).is_ok());
}

#[test]
fn failed_sync_drops_pages_and_the_next_reports_success() {
    let (mut lost, mut still_seen) = (0, 0);
    for seed in 0..40 {
        let disk = disk(seed);
        let file = durable(&disk, b"old");
        file.write_at(b"new", 0).unwrap();
        disk.fail_at(disk.statistics().operations() + 1, Fault::IoError);
        assert!(file.sync_data().is_err());
        assert!(file.sync_data().is_ok(), "the pages count as clean");
        let seen = contents(&disk);
        disk.restart_with(Unsynced::Kept);
        lost += u32::from(contents(&disk) == b"old");
        still_seen += u32::from(seen == b"new" && contents(&disk) == b"old");
    }
    assert!(lost > 10, "lost {lost} of 40");
    assert!(still_seen > 3, "lost and yet seen: {still_seen} of 40");
}

#[test]
fn eviction_exposes_page_lost_by_failed_fsync() {
    for seed in 0..40 {
        let disk = disk(seed);
        let file = durable(&disk, &[1; 4096]);
        file.write_at(b"new", 0).unwrap();
        disk.fail_at(disk.statistics().operations() + 1, Fault::IoError);
        assert!(file.sync_data().is_err());
        file.evict(0, 4096);
        let seen = contents(&disk);
        disk.restart_with(Unsynced::Lost);
        assert_eq!(contents(&disk), seen);
    }
}

#[test]
fn fail_each_persists_until_stopped() {
    let disk = disk(1);
    let file = durable(&disk, b"");
    disk.fail_each(Operation::Write, Fault::NoSpace);
    assert_eq!(file.write_at(b"x", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(file.write_at(b"x", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    disk.stop_failing();
    disk.fail_each(Operation::Write, Fault::Interrupted);
    assert_eq!(file.write_at(b"x", 0).unwrap_err().kind(), io::ErrorKind::Interrupted);
    disk.stop_failing();
    disk.fail_each(Operation::Write, Fault::Short);
    let written = file.write_at(b"some bytes", 0).unwrap();
    assert!((1..10).contains(&written), "{written}");
    assert_eq!(contents(&disk).len(), written);
    assert_eq!(disk.statistics().injected(Fault::NoSpace), 2);
    assert_eq!(disk.statistics().count(Operation::Write), 5);
}

#[test]
fn full_disk_writes_partially_and_removal_frees_space() {
    let disk = disk(1);
    disk.set_capacity(Some(2 * PAGE_BYTES as u64));
    let file = durable(&disk, b"");
    let pages = vec![1; 3 * PAGE_BYTES];
    assert_eq!(file.write_at(&pages, 0).unwrap(), 2 * PAGE_BYTES);
    assert_eq!(file.write_at(b"x", 2 * PAGE_BYTES as u64).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(file.write_at(b"x", 5).unwrap(), 1, "what is allocated can be written");
    let other = create(&disk, "/data/other");
    disk.remove(Path::new(LOG)).unwrap();
    assert!(other.write_at(b"x", 0).is_err(), "the removed file is still open");
    drop(file);
    assert_eq!(other.write_at(b"x", 0).unwrap(), 1);
}

#[test]
fn unsynced_data_survives_a_process_restart_but_not_a_power_failure() {
    let disk = disk(1);
    let file = durable(&disk, b"old");
    file.write_at(b"new", 0).unwrap();
    let lock = disk.lock(Path::new("/data")).unwrap();
    assert!(disk.lock(Path::new("/data")).is_err());
    disk.restart_processes();
    assert_eq!(contents(&disk), b"new");
    let again = disk.lock(Path::new("/data")).unwrap();
    drop(lock);
    assert!(disk.lock(Path::new("/data")).is_err(), "dropping a stale lock must not release the new one");
    drop(again);
    disk.restart_with(Unsynced::Lost);
    assert_eq!(contents(&disk), b"old");
}

#[test]
fn crash_outcome_depends_on_the_seed_and_forks_are_independent() {
    let written = |seed| {
        let disk = disk(seed);
        let file = durable(&disk, &[1; 20 * PAGE_BYTES]);
        file.write_at(&[2; 20 * PAGE_BYTES], 0).unwrap();
        disk
    };
    let after = |disk: &SimulatedFileSystem| {
        disk.restart();
        contents(disk)
    };
    assert_eq!(after(&written(7)), after(&written(7)));
    let disk = written(7);
    assert_ne!(after(&disk.fork(1)), after(&disk.fork(2)));
    assert_eq!(after(&disk.fork(1)), after(&disk.fork(1)));
    assert_eq!(contents(&disk), [2; 20 * PAGE_BYTES], "a fork must not affect the original");
}

#[test]
fn corruption_affects_disk_and_cache() {
    let disk = disk(1);
    drop(durable(&disk, &[1; PAGE_BYTES + 10]));
    disk.flip_bit(Path::new(LOG), 3, 7).unwrap();
    assert_eq!(contents(&disk)[3], 0x81);
    disk.zero_page(Path::new(LOG), PAGE_BYTES as u64 + 5).unwrap();
    disk.restart();
    assert_eq!(contents(&disk)[3], 0x81);
    assert_eq!(contents(&disk)[PAGE_BYTES - 1..], [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert!(disk.flip_bit(Path::new(LOG), 1 << 20, 0).is_err());
}

#[test]
fn bad_block_fails_until_fully_overwritten() {
    let (disk, page) = (disk(1), PAGE_BYTES as u64);
    let file = durable(&disk, &[1; 3 * PAGE_BYTES]);
    disk.make_unreadable(Path::new(LOG), page + 5).unwrap();
    assert!(file.read_at(&mut [0; 2], page - 1).is_err());
    assert!(file.read_at(&mut [0; 2], 2 * page).is_ok());
    assert!(file.write_at(&[2; 8], page).is_err());
    file.write_all_at(&[2; PAGE_BYTES], page).unwrap();
    assert!(file.read_at(&mut [0; 2], page - 1).is_ok());

    disk.zero_page(Path::new(LOG), 0).unwrap();
    file.write_all_at(&[3], 0).unwrap();
    disk.undo_corruption();
    assert_eq!([0, 8, PAGE_BYTES].map(|at| contents(&disk)[at]), [3, 1, 2], "later writes stay");
}

#[test]
fn corruption_reappears_if_failed_fsync_loses_overwrite() {
    let is_lost = |seed: &u64| {
        let disk = disk(*seed);
        let file = durable(&disk, &[1; PAGE_BYTES]);
        disk.zero_page(Path::new(LOG), 0).unwrap();
        file.write_all_at(&[2; PAGE_BYTES], 0).unwrap();
        disk.fail_next(Operation::SyncData, Fault::IoError);
        assert!(file.sync_data().is_err());
        let is_lost = contents(&disk).contains(&0);
        assert_eq!(!disk.corrupt_files().is_empty(), is_lost, "seed {seed}");
        is_lost
    };
    assert!((0..20).filter(is_lost).count() > 0);
}

#[test]
fn truncated_file_is_extended_with_zeros() {
    let disk = disk(1);
    let file = durable(&disk, &[1; 10]);
    file.set_size(4).unwrap();
    file.set_size(8).unwrap();
    assert_eq!(contents(&disk), [1, 1, 1, 1, 0, 0, 0, 0]);
    file.sync_data().unwrap();
    disk.restart_with(Unsynced::Lost);
    assert_eq!(contents(&disk), [1, 1, 1, 1, 0, 0, 0, 0]);
}

#[test]
fn crash_during_open_or_lock_leaves_no_lock_held() {
    let disk = disk(1);
    let next = || disk.statistics().operations() + 1;
    disk.fail_at(next(), Fault::Crash);
    assert!(disk.open(Path::new(LOG), OpenMode::CreateNew).is_err());
    disk.restart();
    disk.fail_at(next(), Fault::Crash);
    assert!(disk.lock(Path::new("/data")).is_err());
    disk.restart();
    assert!(disk.lock(Path::new("/data")).is_ok());
}

#[test]
fn descriptor_exhaustion_fails_open_but_not_files_that_are_open() {
    let files = SimulatedFileSystem::new(1);
    let path = Path::new("/file");
    let file = files.open(path, OpenMode::CreateNew).unwrap();
    files.withhold_descriptors(true);
    let error = files.open(path, OpenMode::Read).err().unwrap();
    assert!(quorate_env::is_out_of_descriptors(&error), "{error}");
    assert!(files.list(Path::new("/")).is_err());
    files.sync_directory(Path::new("/")).unwrap();
    assert_eq!(file.write_at(b"a", 0).unwrap(), 1);
    file.sync_data().unwrap();
    files.withhold_descriptors(false);
    assert!(files.open(path, OpenMode::Read).is_ok());
    assert_eq!(files.statistics().injected(Fault::NoDescriptors), 2);
}
