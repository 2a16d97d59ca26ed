//! Reads and damages the files of a log.

use std::{fs, os::unix::fs::FileExt as _};

use super::*;
use crate::storage::{
    Damage, LocalFileSystem, OnDamage, OpenMode,
    format::frame::FramePurpose,
    recovery::{open_segment, scan::Scan},
};

/// Returns the offsets of the frames in a segment, followed by the end of the last valid one. Omits index frames, and
/// the frame that creates the group.
pub(super) fn frame_offsets(path: &Path) -> Vec<u64> {
    let directory = path.parent().unwrap();
    let Some(FileName::Segment(sequence)) = FileName::of(path) else { return Vec::new() };
    let segment =
        open_segment(&LocalFileSystem, directory, sequence, OpenMode::Read, &mut Vec::new()).unwrap();
    let mut scan = Scan::new(&segment, OnDamage::Refuse);
    let mut offsets = vec![scan.offset()];
    while let Some(head) = scan.next(segment.size).unwrap() {
        if head.purpose == FramePurpose::Index {
            offsets.pop();
        }
        offsets.push(scan.offset());
    }
    if sequence == 1 {
        offsets.remove(0);
    }
    offsets
}

/// Overwrites a part of a file.
pub(super) fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

pub(super) fn segment(directory: &Path, sequence: u64) -> PathBuf {
    FileName::Segment(sequence).path(directory)
}

pub(super) fn segments_of(directory: &Path) -> Vec<PathBuf> {
    let names = names(directory).into_iter().filter(|name| name.starts_with("segment"));
    names.map(|name| directory.join(name)).collect()
}

/// Opens a damaged log, and returns the damage.
pub(super) fn damage(directory: &Path) -> Damage {
    match try_open(directory) {
        Err(OpenError::Damaged(damage)) => damage,
        Err(other) => panic!("another error: {other}"),
        Ok(storage) => panic!("it was opened: {}", held(&storage)),
    }
}

/// Creates a log from `count` `Ready`s with one entry each, and kills its process.
pub(super) fn killed_log(directory: &Path, count: u64) {
    let mut storage = open(directory);
    for index in 1..=count {
        storage.write(&ready_of(run(1, index, index))).unwrap();
    }
    kill(storage);
}

/// Returns the sorted names of the files in a directory, without the lock.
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
