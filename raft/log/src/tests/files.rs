//! Helpers for reading and corrupting log files.

use std::fs;

use quorate_env::{OpenMode, file_system};

use super::*;
use crate::{
    Corruption, LocalFileSystem,
    format::record::Offsets,
    recovery::{Listing, ReadOptions, Replay},
};

/// The location of a write in its segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub(super) start: Offsets,
    /// The offset of the first entry.
    pub(super) entries: u64,
    pub(super) end: Offsets,
}

/// Returns the writes in a segment, without the one that creates the group.
pub(super) fn writes(path: &Path) -> Vec<Place> {
    let (listing, mut places) =
        (Listing::read(&LocalFileSystem, path.parent().unwrap()).unwrap(), Vec::<Place>::new());
    Replay::read(&LocalFileSystem, &listing, ReadOptions::READ_ONLY, &mut |segment, write| {
        let start = places.last().map_or(segment.zones().first_write(), |last| last.end);
        places.extend((segment.path == path).then_some(Place {
            start,
            entries: write.entries,
            end: write.end,
        }));
    })
    .unwrap();
    places.split_off(usize::from(FileName::of(path) == Some(FileName::Segment(1))))
}

/// Returns the bytes of a file in this range.
pub(super) fn bytes_of(path: &Path, range: std::ops::Range<u64>) -> Vec<u8> {
    fs::read(path).unwrap()[to_usize(range.start)..to_usize(range.end)].to_vec()
}

/// Overwrites a part of a file.
pub(super) fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    file_system().open(path, OpenMode::ReadWrite).unwrap().write_all_at(bytes, offset).unwrap();
}

pub(super) fn segment(directory: &Path, sequence: u64) -> PathBuf {
    FileName::Segment(sequence).path(directory)
}

pub(super) fn segments_of(directory: &Path) -> Vec<PathBuf> {
    let names = names(directory).into_iter().filter(|name| name.starts_with("segment"));
    names.map(|name| directory.join(name)).collect()
}

/// Opens a log that is expected to be corrupt, and returns the reported corruption.
pub(super) fn corruption(directory: &Path) -> Corruption {
    match try_open(directory) {
        Err(OpenError::Corrupt(corruption)) => corruption,
        Err(other) => panic!("unexpected error: {other}"),
        Ok(storage) => panic!("expected corruption, but the log opened with: {}", held(&storage)),
    }
}

/// Writes `count` single-entry `Ready`s to a new log, then simulates a process crash.
pub(super) fn killed_log(directory: &Path, count: u64) {
    let mut storage = open(directory);
    for index in 1..=count {
        storage.write(&ready_of(run(1, index, index))).unwrap();
    }
    kill(storage);
}

/// Returns the sorted file names in a directory, excluding the lock file.
pub(super) fn names(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> =
        names.map(|name| name.into_string().unwrap()).filter(|name| name != "lock").collect();
    names.sort_unstable();
    names
}

pub(super) fn segments(directory: &Path) -> usize {
    names(directory).iter().filter(|name| name.starts_with("segment")).count()
}
