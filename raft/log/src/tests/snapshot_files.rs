//! Tests multi-chunk snapshots, whose chunks are written, read and verified separately.

use std::{
    cell::RefCell,
    fs,
    io::{self, BufWriter, Read as _, Write},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use super::*;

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
fn multi_chunk_snapshot_round_trips_when_saved_or_installed() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    // A state machine writes this snapshot in small pieces.
    let made = large(5);
    let bytes = data_of(&made);
    let write = Box::new(move |output: &mut dyn Write| {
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
fn empty_and_chunk_aligned_snapshots_round_trip() {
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
#[cfg_attr(windows, ignore = "Windows may defer deleting an open file")]
fn open_snapshot_stays_readable_after_its_file_is_removed() {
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
    assert!(!snapshot_path(directory.path(), EntryId::new(1, 2)).exists(), "the file must be unlinked");
    reader.read_to_end(&mut read).unwrap();
    assert_eq!(read, data_of(&large(2)));
}

/// The log must not wait for a slow state machine.
#[test]
fn leaders_snapshot_is_installed_while_a_local_one_is_being_written() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    let (saver, own) = (storage.snapshot_saver(), snapshot_at(1, 4));
    let install = Ready { snapshot: Some(Box::new(large(20))), must_sync: true, ..Ready::default() };
    let storage = RefCell::new(storage);
    let write = Box::new(move |output: &mut dyn Write| {
        output.write_all(b"begun")?;
        storage.borrow_mut().write(&install).unwrap();
        assert_eq!(snapshot_in(&storage.borrow()).last, EntryId::new(1, 20));
        Ok(())
    });
    saver.save(own.last, own.membership, write).unwrap();
    assert_eq!(snapshot_in(&open(directory.path())), large(20));
}

/// Covers hazard 14 in `mod.rs`.
#[test]
fn missing_or_reordered_chunks_are_rejected() {
    const PIECE: usize = (1 << 20) + 4;
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 9))).unwrap();
    storage.compact(large(5), 0).unwrap();
    let (reader, path) = (storage.reader(), snapshot_path(directory.path(), EntryId::new(1, 5)));
    drop(storage);
    let good = fs::read(&path).unwrap();
    let (header, pieces) = good.split_at(good.len() - data_of(&large(5)).len() - 4 * 4);
    let pieces: Vec<_> = pieces.chunks(PIECE).collect();
    for order in [&[][..], &[0], &[0, 1, 2], &[0, 1, 3], &[1, 0, 2, 3], &[0, 1, 2, 3, 3]] {
        fs::write(&path, [header, &order.iter().map(|at| pieces[*at]).collect::<Vec<_>>().concat()].concat())
            .unwrap();
        assert!(matches!(try_open(directory.path()), Err(OpenError::Corrupt(_))), "{order:?}");
        assert!(reader.snapshot().unwrap().unwrap().data.to_bytes().is_err(), "{order:?}");
    }
}

fn snapshot_files(directory: &Path) -> Vec<String> {
    files::names(directory).into_iter().filter(|name| name.starts_with("snapshot")).collect()
}

/// A `BufWriter` writes its last bytes when it is dropped, and ignores the error.
#[test]
fn failed_write_fails_the_snapshot_whatever_the_closure_returns() {
    type Ending = fn(BufWriter<&mut dyn Write>) -> io::Result<()>;
    let endings: [Ending; 3] = [
        |_dropped| Ok(()),
        |mut output| output.flush(),
        |mut output| output.flush().or_else(|_| output.flush()),
    ];
    for end in endings {
        let directory = directory();
        let files = Observed::default();
        let mut storage = open_in(&files, directory.path()).unwrap();
        storage.write(&ready_of(run(1, 1, 9))).unwrap();
        let write = Box::new(move |output: &mut dyn Write| {
            let mut output = BufWriter::new(output);
            output.write_all(&vec![7; (1 << 20) - 10])?;
            // These bytes stay in the buffer, and complete the first chunk.
            output.write_all(&[8; 20])?;
            files.fail_once("write snapshot", io::ErrorKind::StorageFull);
            end(output)
        });
        let saved = storage.snapshot_saver().save(EntryId::new(1, 5), initial_members(), write);
        assert!(matches!(saved, Err(StorageError::Full(_))), "{saved:?}");
        assert_eq!(snapshot_files(directory.path()), [""; 0]);

        storage.compact(save(&storage, &large(5)).unwrap(), 0).unwrap();
        drop(storage);
        assert_eq!(snapshot_in(&open(directory.path())), large(5));
    }
}

#[test]
fn panicking_closure_leaves_no_file() {
    let directory = directory();
    let storage = open(directory.path());
    let write = |output: &mut dyn Write| {
        output.write_all(&vec![7; 2 << 20])?;
        // Unlike `panic!`, this prints nothing.
        resume_unwind(Box::new("told to panic"))
    };
    let save = || storage.save_snapshot(EntryId::new(1, 5), &initial_members(), write);
    assert!(catch_unwind(AssertUnwindSafe(save)).is_err());
    assert_eq!(snapshot_files(directory.path()), [""; 0]);
}
