//! Tests read hazards: corrupt data is never used, and the loss of acknowledged data is detected.

use std::fs;

use rand::{RngExt as _, SeedableRng as _};

use super::{files::*, *};
use crate::format::{
    codec::encode,
    record::{Change, Frame, GroupFrame, Head, Record, Run},
};

/// Covers hazard 7 in `mod.rs`.
#[test]
fn corrupt_acknowledged_entry_fails_open() {
    let directory = directory();
    killed_log(directory.path(), 5);
    let path = segment(directory.path(), 1);
    let entry = writes(&path)[2].entries;
    overwrite(&path, entry + 10, b"~");
    let corruption = corruption(directory.path());
    assert_eq!((&corruption.path, corruption.offset), (&path, entry));
    let message = OpenError::from(corruption).to_string();
    assert!(message.contains("segment-0000000000000001 is corrupt at offset"), "{message}");
    assert!(message.contains("remove it from the cluster"), "missing remedy: {message}");
}

/// Covers hazard 7 in `mod.rs`.
#[test]
fn zeroed_writes_are_not_mistaken_for_end_of_log() {
    for lost in [1, 3, 5, 6] {
        let directory = directory();
        let mut storage = open(directory.path());
        for index in 1..=7 {
            storage.write(&ready_of(run_of_bytes(1, index, index, 900))).unwrap();
        }
        kill(storage);
        let path = segment(directory.path(), 1);
        // Losing five writes spans more than a page, and losing six reaches the end of the log.
        let (first, last) = (writes(&path)[1], writes(&path)[lost]);
        overwrite(&path, first.start.data, &vec![0; to_usize(last.end.data - first.start.data)]);
        assert_eq!(corruption(directory.path()).offset, first.entries);
    }
}

/// Covers hazard 7 in `mod.rs`.
#[test]
fn corrupt_last_frame_of_a_closed_log_is_detected() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    storage.write(&ready_of(run(1, 2, 2))).unwrap();
    drop(storage);
    let path = segment(directory.path(), 1);
    let [_, last, _closing] = writes(&path)[..] else { panic!("expected three writes") };
    overwrite(&path, last.entries + 10, b"~");
    assert_eq!(corruption(directory.path()).offset, last.entries);
}

/// Covers hazard 7 in `mod.rs`.
#[test]
fn last_write_with_a_zeroed_header_is_corrupt_not_torn() {
    let directory = directory();
    killed_log(directory.path(), 2);
    let path = segment(directory.path(), 1);
    let last = writes(&path)[1];
    overwrite(&path, last.start.data, &[0; 512]);
    assert_eq!(corruption(directory.path()).offset, last.entries);
}

/// Covers hazard 7 in `mod.rs`.
#[test]
fn lost_tail_of_sealed_segment_is_detected() {
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=60 {
        storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
    }
    kill(storage);
    let path = segment(directory.path(), 1);
    // Revert the segment to its state before the last write.
    let last = *writes(&path).last().unwrap();
    let seed = crate::format::codec::seed(0, [7, 1]);
    for offset in last.start.both() {
        let marker = Head::new(seed, last.start, &[]).encode(seed, offset, &[]);
        overwrite(&path, offset, &[marker, vec![0; 496]].concat());
    }
    assert_eq!(corruption(directory.path()).offset, last.start.data);
}

/// Covers hazard 7 in `mod.rs`.
#[test]
fn missing_and_truncated_segments_are_detected() {
    let write = |directory: &Path| {
        let mut storage = open(directory);
        for index in 1..=120 {
            storage.write(&ready_of(run_of_bytes(1, index, index, 300))).unwrap();
        }
        kill(storage);
        segments_of(directory)
    };
    let count = write(directory().path()).len();
    assert!(count >= 3);
    for missing in 0..count {
        let directory = directory();
        let path = write(directory.path()).swap_remove(missing);
        fs::remove_file(&path).unwrap();
        assert!(corruption(directory.path()).reason.contains("missing"), "{}", path.display());
    }
    for shortened in 0..count {
        let directory = directory();
        let path = write(directory.path()).swap_remove(shortened);
        fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(6000).unwrap();
        assert_eq!(corruption(directory.path()).reason, "the file is truncated", "{}", path.display());
    }
}

/// Covers hazard 7 in `mod.rs`.
#[test]
fn commit_index_beyond_the_log_is_rejected() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 2))).unwrap();
    assert!(storage.stage(&vote(hard_state(1, 1, 3))).is_err(), "`stage` must reject this commit index");
    let mut writer = storage.log.writer().unwrap();
    writer.stage(GroupFrame::new(GroupId::DEFAULT, hard_state(1, 1, 3), Change::Append), [].iter()).unwrap();
    writer.flush().unwrap();
    drop(writer);
    kill(storage);
    assert_eq!(corruption(directory.path()).reason, "g0: entry 3 is committed, but the log ends at 2");
}

/// Overwrites a random part of the log with random bytes. This may be treated as corruption or as a torn
/// tail, but every entry that is read must be correct.
///
/// Covers hazard 14 in `mod.rs`.
#[test]
fn noise_is_never_read_as_entries() {
    let directory = directory();
    let mut storage = open(directory.path());
    for index in 1..=8 {
        storage.write(&ready_of(run_of_bytes(1, 3 * index - 2, 3 * index, 60))).unwrap();
    }
    kill(storage);
    let path = segment(directory.path(), 1);
    let (good, writes) = (fs::read(&path).unwrap(), writes(&path));
    let (start, end) = (writes[0].start.both(), writes[7].end.both());
    let mut rejected = 0;
    for seed in 0..200 {
        let mut chance = rand_pcg::Pcg64::seed_from_u64(seed as u64);
        let mut noise = vec![0; chance.random_range(1..200)];
        chance.fill(&mut noise[..]);
        fs::write(&path, &good).unwrap();
        overwrite(&path, chance.random_range(start[seed % 2]..end[seed % 2]), &noise);
        match try_open(directory.path()) {
            Err(_) => rejected += 1,
            Ok(storage) => {
                // `held` also verifies each entry's payload.
                held(&storage);
                let last = storage.reader().last_index().unwrap();
                assert!(last >= LogIndex(21), "seed {seed}: more than the last write is gone: {last}");
                kill(storage);
            }
        }
    }
    assert!((50..200).contains(&rejected), "{rejected}");
}

/// Tests invalid lengths and counts with a valid checksum, as a bug or an attacker might produce.
///
/// Covers hazard 14 in `mod.rs`.
#[test]
fn forged_lengths_with_valid_checksum_are_rejected() {
    let forged = [(2, vec![u32::MAX]), (2, vec![5000; 4]), (u64::MAX, vec![0, 0]), (0, vec![0]), (2, vec![])];
    for ((index, sizes), index_offset) in forged.into_iter().zip([None, None, None, None, Some(u64::MAX)]) {
        let directory = directory();
        killed_log(directory.path(), 1);
        let (path, seed) = (segment(directory.path(), 1), crate::format::codec::seed(0, [7, 1]));
        let (at, runs) = (writes(&path)[0].end, vec![Run { first: EntryId::new(1, index), sizes }]);
        let frames = vec![Frame::Group(GroupFrame {
            runs,
            ..GroupFrame::new(GroupId::DEFAULT, HardState::default(), Change::Append)
        })];
        let record = encode(&Record {
            index_offset: index_offset.unwrap_or(at.index),
            first_segment: u64::MAX,
            is_atomic: false,
            frames,
        });
        for offset in at.both() {
            overwrite(&path, offset, &Head::new(seed, at, &record).encode(seed, offset, &record));
        }
        assert!(crate::inspect(directory.path()).unwrap().is_corrupt(), "{record:?}");
        assert!(try_open(directory.path()).ok().is_none_or(|storage| held(&storage) == "1@1"), "{record:?}");
    }
}

/// Covers hazard 14 in `mod.rs`.
#[test]
fn payloads_that_look_like_frames_are_not_parsed_as_frames() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run(1, 1, 1))).unwrap();
    let path = segment(directory.path(), 1);
    let first = writes(&path)[0];
    // Write a command whose payload contains copies of a valid write at every alignment, then tear it.
    let copy = [bytes_of(&path, first.start.data..first.end.data + 16), vec![0]].concat();
    let command = Entry::command(EntryId::new(1, 2), copy.repeat(16));
    storage.write(&ready_of(Entries::try_from(vec![command]).unwrap())).unwrap();
    kill(storage);
    overwrite(&path, writes(&path)[1].entries, &[0; 8]);
    assert_eq!(held(&open(directory.path())), "1@1");
}

/// Covers hazard 15 in `mod.rs`.
#[test]
fn log_cannot_be_opened_twice() {
    let directory = directory();
    let storage = open(directory.path());
    let error = try_open(directory.path()).err().unwrap();
    assert!(matches!(error, OpenError::InUse(_)), "{error}");
    assert!(error.to_string().contains("stop the other process"), "{error}");
    drop(storage);
    assert!(try_open(directory.path()).is_ok());
}

/// Covers hazard 16 in `mod.rs`.
#[test]
fn every_read_is_checked() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&ready_of(run_of_bytes(1, 1, 5, 100))).unwrap();
    let position = storage.group.state.read().positions(LogIndex(3)).unwrap().1[0];
    overwrite(&segment(directory.path(), 1), position.offset() + 50, b"~");
    let reader = storage.reader();
    assert_eq!(reader.entries(LogIndex(1), LogIndex(2), usize::MAX).unwrap().len(), 2);
    let error = reader.entries(LogIndex(1), LogIndex(5), usize::MAX).unwrap_err();
    assert!(matches!(error, StorageError::Io(_)), "expected an I/O error: {error}");
    let place = format!("segment-0000000000000001 is corrupt at offset {}: entry 3", position.offset());
    assert!(error.to_string().contains(&place), "{error}");
}

/// Corrupts each byte of a small log in turn. The log must either read back unchanged or fail to open.
///
/// Covers hazard 18 in `mod.rs`.
#[test]
fn no_flipped_byte_changes_what_is_read() {
    let directory = directory();
    let mut storage = open(directory.path());
    storage.write(&Ready { hard_state: Some(hard_state(1, 1, 0)), ..ready_of(run(1, 1, 2)) }).unwrap();
    storage.write(&ready_of(run(2, 2, 3))).unwrap();
    storage.write(&vote(hard_state(3, 2, 1))).unwrap();
    kill(storage);
    let path = segment(directory.path(), 1);
    let (good, end) = (fs::read(&path).unwrap(), writes(&path)[2].end);
    let mut rejected = 0;
    for offset in (0..end.index + 32).chain(4096..end.data + 32) {
        let mut bad = good.clone();
        bad[to_usize(offset)] ^= 0x10;
        fs::write(&path, bad).unwrap();
        match try_open(directory.path()) {
            Err(_) => rejected += 1,
            Ok(storage) => {
                assert_eq!(held(&storage), "1@1 2@2 3@2", "offset {offset}");
                assert_eq!(storage.reader().hard_state(), hard_state(3, 2, 1), "offset {offset}");
                kill(storage);
            }
        }
    }
    assert_eq!(rejected, 3 * 12, "only the bytes of the three entries have no copy");
}
