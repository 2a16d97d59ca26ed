//! Chooses a place in the files of a server, and what happens to it.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate::internals::{LogContents, StoredEntry};

use crate::{counts::Count, disk::SimulatedFileSystem, random::Random, servers::api::DIRECTORY};

pub(in crate::servers) const PAGE: u64 = 4096;

/// The size of the fields in a segment's header, in bytes.
const HEADER_BYTES: u64 = 56;

/// Damage within one page of a file.
#[derive(Clone, Debug)]
pub(super) struct Defect {
    pub(super) kind: Kind,
    pub(super) path: PathBuf,
    offset: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    FlipBit,
    ZeroPage,
    Unreadable,
}

impl Defect {
    /// Chooses any defect in a server's directory. Most are aimed at a part of the format, because chance would seldom hit it.
    pub(super) fn choose(disk: &SimulatedFileSystem, log: &LogContents, random: &mut Random) -> Option<Self> {
        let groups: Vec<_> = log.groups.values().collect();
        let (entries, (last, end)) = (&random.pick(&groups)?.entries, log.end.clone());
        let (path, offset) = match random.below(12) {
            0..=2 => return Self::in_entry(random.pick(entries)?, random),
            3 | 4 => return Self::in_entry(entries.iter().rev().nth(random.index(3))?, random),
            5 => (last, end - 1 - random.below(400)),
            // The trailer is in the page after the last frame.
            6 => (last, end.next_multiple_of(PAGE) + random.below(200)),
            7 => (any_place(disk, "log/segment-", random)?.0, random.below(HEADER_BYTES)),
            8 => any_place(disk, "log/s", random)?,
            9 | 10 => any_place(disk, "log/snapshot-", random)?,
            _ => any_place(disk, "", random)?,
        };
        Some(Self::at(path, offset, random))
    }

    /// Chooses a defect that destroys this entry. Returns `None` if it is damaged already.
    pub(super) fn in_entry(entry: &StoredEntry, random: &mut Random) -> Option<Self> {
        let (path, bytes) = entry.place.clone()?;
        Some(Self::at(path, bytes.start + random.below(bytes.end - bytes.start), random))
    }

    fn at(path: PathBuf, offset: u64, random: &mut Random) -> Self {
        let kind = [Kind::FlipBit, Kind::FlipBit, Kind::ZeroPage, Kind::Unreadable][random.index(4)];
        Self { kind, path, offset }
    }

    /// Damages the disk, and returns what to count.
    pub(super) fn apply(&self, disk: &SimulatedFileSystem) -> io::Result<Count> {
        let Self { kind, path, offset } = self;
        disk.write_back(path)?;
        match kind {
            Kind::FlipBit => {
                disk.flip_bit(path, *offset, offset.to_le_bytes()[0]).map(|()| Count::BitsFlipped)
            }
            Kind::ZeroPage => disk.zero_page(path, *offset).map(|()| Count::PagesZeroed),
            Kind::Unreadable => disk.make_unreadable(path, *offset).map(|()| Count::PagesUnreadable),
        }
    }
}

/// Returns whether a file is directly in the directory of a server.
pub(super) fn is_small_file(path: &Path) -> bool {
    path.parent() == Some(Path::new(DIRECTORY))
}

/// Chooses a byte in a file whose name in the server's directory begins with `prefix`, or in a small file if that is empty.
/// Zeros at the end of a file are left out, and so are files that are being written under a temporary name.
fn any_place(disk: &SimulatedFileSystem, prefix: &str, random: &mut Random) -> Option<(PathBuf, u64)> {
    let (start, mut files) = (format!("{DIRECTORY}/{prefix}"), disk.files());
    files.retain(|path| {
        let matches =
            if prefix.is_empty() { is_small_file(path) } else { path.to_string_lossy().starts_with(&start) };
        matches && path.extension().is_none() && !path.ends_with("lock")
    });
    let path = random.pick(&files)?.clone();
    let last = disk.contents(&path).ok()?.iter().rposition(|byte| *byte != 0)?;
    Some((path, random.below(last as u64 + 1)))
}
