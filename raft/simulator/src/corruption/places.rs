//! Chooses where and how to corrupt a server's files.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use quorate::internals::{LogContents, StoredEntry};

use crate::{Random, counts::Count, disk::SimulatedFileSystem, servers::api::DIRECTORY};

const PAGE: u64 = 4096;

/// The size of the fields in a segment's header, in bytes.
const HEADER_BYTES: u64 = 32;

/// Corruption of one bit or a range of pages.
#[derive(Clone, Debug)]
pub struct Defect {
    pub(crate) kind: Kind,
    pub(crate) path: PathBuf,
    /// The affected bytes. A bit flip hits the first byte; other kinds hit every page that overlaps the
    /// range.
    bytes: Range<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    FlipBit,
    Zero,
    Unreadable,
    /// Each affected page is overwritten with the contents of the page this many pages later in the file,
    /// wrapping around at the end.
    Misplaced(u64),
}

impl Defect {
    /// Chooses a defect in a server's directory. Most defects target a specific structure of the file format,
    /// which a uniformly random offset would rarely hit.
    pub(crate) fn choose(disk: &SimulatedFileSystem, log: &LogContents, random: &mut Random) -> Option<Self> {
        let groups: Vec<_> = log.groups.values().collect();
        let entries = &random.pick(&groups)?.entries;
        let (last, ends) = log.end.clone();
        let (path, offset) = match random.below(12) {
            0..=2 => {
                let entry = random.pick(entries)?;
                return Some(Self::in_entry(entry, random)?.widened(random));
            }
            3 | 4 => {
                let recent_entry = entries.iter().rev().nth(random.index(3))?;
                return Some(Self::in_entry(recent_entry, random)?.widened(random));
            }
            // Target the last records of one of the segment's two zones, or that zone's end marker.
            5 | 6 => (last, (ends[random.index(2)] + 15).saturating_sub(random.below(200))),
            7 => (any_place(disk, "log/segment-", random)?.0, random.below(HEADER_BYTES)),
            // Any segment or snapshot.
            8 => any_place(disk, "log/s", random)?,
            9 | 10 => any_place(disk, "log/snapshot-", random)?,
            _ => return Self::in_small_file(disk, random),
        };
        Some(Self::at(path, offset, random).widened(random))
    }

    /// Chooses a defect in a file at the top level of a server's data directory.
    pub(crate) fn in_small_file(disk: &SimulatedFileSystem, random: &mut Random) -> Option<Self> {
        any_place(disk, "", random).map(|(path, offset)| Self::at(path, offset, random))
    }

    /// Chooses a defect that destroys this entry. Returns `None` if the entry is already corrupt.
    pub fn in_entry(entry: &StoredEntry, random: &mut Random) -> Option<Self> {
        let (path, bytes) = entry.place.clone()?;
        Some(Self::at(path, bytes.start + random.below(bytes.end - bytes.start), random))
    }

    /// Chooses a defect that covers all records of the last segment, in both zones.
    pub fn in_both_zones(log: &LogContents, random: &mut Random) -> Self {
        let (path, [_, end]) = log.end.clone();
        Self { kind: [Kind::Zero, Kind::Misplaced(2)][random.index(2)], path, bytes: 0..end }
    }

    fn at(path: PathBuf, offset: u64, random: &mut Random) -> Self {
        let kinds = [
            Kind::FlipBit,
            Kind::FlipBit,
            Kind::Zero,
            Kind::Zero,
            Kind::Unreadable,
            Kind::Misplaced(1 + random.below(3)),
        ];
        Self { kind: kinds[random.index(kinds.len())], path, bytes: offset..offset + 1 }
    }

    /// Randomly extends the defect by up to 16 pages in each direction. A bit flip is never extended.
    fn widened(self, random: &mut Random) -> Self {
        let mut more =
            || if self.kind == Kind::FlipBit { 0 } else { PAGE * [0, 0, 0, 1, 2, 16][random.index(6)] };
        let start = self.bytes.start.saturating_sub(more());
        let end = self.bytes.end + more();
        Self { bytes: start..end, ..self }
    }

    /// Returns whether this defect crosses the end of the index zone (the first eighth of a segment), and so
    /// may destroy both copies of a record.
    pub(crate) fn spans_zones(&self, disk: &SimulatedFileSystem) -> bool {
        let size = disk.contents(&self.path).map_or(0, |contents| contents.len() as u64);
        (self.bytes.start + 1..self.bytes.end).contains(&(size / 8).next_multiple_of(PAGE))
    }

    /// Corrupts the disk and returns the counter to increment.
    pub fn apply(&self, disk: &SimulatedFileSystem) -> io::Result<Count> {
        let Self { kind, path, bytes } = self;
        disk.write_back(path)?;
        let contents = disk.contents(path)?;
        let pages: Vec<_> = contents.chunks(usize::try_from(PAGE).map_err(io::Error::other)?).collect();
        let numbers = bytes.start / PAGE..bytes.end.div_ceil(PAGE).min(pages.len() as u64);
        match *kind {
            Kind::FlipBit => {
                disk.flip_bit(path, bytes.start, bytes.start.to_le_bytes()[0])?;
                Ok(Count::BitsFlipped)
            }
            Kind::Zero => {
                for page in numbers {
                    disk.zero_page(path, page * PAGE)?;
                }
                Ok(Count::PagesZeroed)
            }
            Kind::Unreadable => {
                for page in numbers {
                    disk.make_unreadable(path, page * PAGE)?;
                }
                Ok(Count::PagesUnreadable)
            }
            Kind::Misplaced(distance) => {
                for page in numbers {
                    let source = usize::try_from(page + distance).unwrap_or_default() % pages.len();
                    disk.misplace_page(path, page * PAGE, pages[source])?;
                }
                Ok(Count::PagesMisplaced)
            }
        }
    }
}

/// Returns whether a file is at the top level of a server's data directory.
pub(crate) fn is_small_file(path: &Path) -> bool {
    path.parent() == Some(Path::new(DIRECTORY))
}

/// Chooses a nonzero byte in a file whose path, relative to the server's directory, starts with `prefix`. An
/// empty prefix selects the [small files](is_small_file). Ignores temporary files.
fn any_place(disk: &SimulatedFileSystem, prefix: &str, random: &mut Random) -> Option<(PathBuf, u64)> {
    let start = format!("{DIRECTORY}/{prefix}");
    let mut files = disk.files();
    files.retain(|path| {
        let matches =
            if prefix.is_empty() { is_small_file(path) } else { path.to_string_lossy().starts_with(&start) };
        matches && path.extension().is_none()
    });
    let path = random.pick(&files)?.clone();
    let written = (0..).zip(disk.contents(&path).ok()?).filter(|(_, byte)| *byte != 0);
    let offsets: Vec<u64> = written.map(|(offset, _)| offset).collect();
    let offset = *random.pick(&offsets)?;
    Some((path, offset))
}
