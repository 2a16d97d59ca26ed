//! Tests of snapshots with several chunks, which are written, read and verified separately.

use std::{
    cell::RefCell,
    fs,
    io::{Read as _, Write as _},
};

use super::*;
use crate::storage::format::codec::{checksum, seed};

/// Returns a snapshot with more than two chunks, all of them different.
fn large(index: u64) -> Snapshot {
    let words = (0..400_000_u64).flat_map(|word| (word ^ index).to_le_bytes());
    let data: Vec<u8> = words.collect();
    Snapshot { data: data.into(), ..snapshot_at(1, index) }
}

fn data_of(snapshot: &Snapshot) -> bytes::Bytes {
    snapshot.data.to_bytes().unwrap()
}

#[test]
fn many_pieces_come_back_whichever_way_they_came() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    // A state machine writes this snapshot in small pieces.
    let made = large(5);
    let bytes = data_of(&made);
    let write = Box::new(move |output: &mut dyn std::io::Write| {
        bytes.chunks(999).try_for_each(|bytes| output.write_all(bytes))
    });
    let saved = storage.snapshot_saver().save(made.last, made.membership.clone(), write).unwrap();
    storage.compact(saved, 0).unwrap();
    assert_eq!(snapshot_in(&storage), made);
    // This snapshot comes from the leader, and is copied from one log to the other.
    let (elsewhere, installed) = (super::directory(), storage.reader().snapshot().unwrap().unwrap());
    let mut other = open(elsewhere.path());
    other.write(&Ready { snapshot: Some(Box::new(installed)), must_sync: true, ..Ready::default() }).unwrap();
    drop(other);
    assert_eq!(snapshot_in(&open(elsewhere.path())), made);
}

#[test]
fn nothing_and_whole_pieces_come_back_as_well() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    for (index, size) in [(2, 0), (3, 1 << 20), (4, 2 << 20)] {
        let snapshot = Snapshot { data: vec![7; size].into(), ..snapshot_at(1, index) };
        storage.compact(save(&storage, &snapshot).unwrap(), 0).unwrap();
        assert_eq!(snapshot_in(&storage), snapshot, "{size} bytes");
    }
}

#[test]
fn a_snapshot_that_is_being_read_outlives_its_place() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    storage.compact(large(2), 0).unwrap();
    let mut reader = storage.reader().snapshot().unwrap().unwrap().data.open().unwrap();
    let mut read = vec![0; 1000];
    reader.read_exact(&mut read).unwrap();
    for index in 3..6 {
        storage.compact(snapshot_at(1, index), 0).unwrap();
    }
    assert!(!snapshot_path(directory.path(), EntryId::new(1, 2)).exists(), "it has lost its name");
    reader.read_to_end(&mut read).unwrap();
    assert_eq!(read, data_of(&large(2)));
}

/// The log must not wait for a slow state machine.
#[test]
fn the_leaders_snapshot_comes_in_while_an_own_one_is_being_written() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    let (saver, own) = (storage.snapshot_saver(), snapshot_at(1, 4));
    let install = Ready { snapshot: Some(Box::new(large(20))), must_sync: true, ..Ready::default() };
    let storage = RefCell::new(storage);
    let write = Box::new(move |output: &mut dyn std::io::Write| {
        output.write_all(b"begun")?;
        storage.borrow_mut().write(&install).unwrap();
        assert_eq!(snapshot_in(&storage.borrow()).last, EntryId::new(1, 20));
        Ok(())
    });
    saver.save(own.last, own.membership, write).unwrap();
    assert_eq!(snapshot_in(&open(directory.path())), large(20));
}

/// Sets the length and the checksum of the only chunk in a snapshot's file, as an attacker could do.
fn forge_length(directory: &Path, change: impl Fn(usize) -> usize) {
    let path = snapshot_path(directory, EntryId::new(1, 5));
    let mut file = fs::read(&path).unwrap();
    let data = data_of(&snapshot_at(1, 5));
    let at = file.windows(data.len()).position(|bytes| bytes == &*data).unwrap();
    let length = change(data.len());
    let sum = checksum(checksum(seed(7, 5), &GroupId::MAIN.0.to_le_bytes()), &file[at..at + length]);
    file[at - 8..at - 4].copy_from_slice(&u32::try_from(length).unwrap().to_le_bytes());
    file[at - 4..at].copy_from_slice(&sum.to_le_bytes());
    fs::File::create(&path).unwrap().write_all(&file).unwrap();
}

#[test]
fn hazard_14_a_piece_of_another_length_is_refused_though_its_checksum_is_right() {
    for (change, what) in [(-3, "is missing"), (3, "is longer than the whole")] {
        let directory = directory();
        let mut storage = open(directory.path());
        storage.write(&ready_of(run(1, 1, 9))).unwrap();
        storage.compact(snapshot_at(1, 5), 0).unwrap();
        let reader = storage.reader();
        drop(storage);
        forge_length(directory.path(), |length| length.checked_add_signed(change).unwrap());
        let error = try_open(directory.path()).err().unwrap().to_string();
        assert!(error.contains(what), "{error}");
        let error = reader.snapshot().unwrap().unwrap().data.to_bytes().unwrap_err().to_string();
        assert!(error.contains(what), "{error}");
    }
}
