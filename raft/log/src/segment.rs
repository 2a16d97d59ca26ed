//! Segments: the fixed-size files that make up the log.
//!
//! The first eighth of a segment is the **index zone**, and the rest is the **data zone**. Each zone starts
//! with a copy of the header and is filled sequentially with [records](super::format::record).
//!
//! Every block of the file is written, with zeros or old records, before it becomes a segment. A write
//! therefore changes neither the file size nor the block map, and needs only one device flush.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use serde::{Deserialize, Serialize};

use super::{
    error::{Corruption, IoContext, OpenError},
    format::{
        codec::{self, FileType, PAGE, ZEROS, seed, to_usize},
        entry::EntryCodec,
        file_names::{FileName, unfinished},
        record::{HEAD_BYTES, Head, Offsets},
    },
    options::DiskOptions,
};
use crate::{
    env::{File, FileSystem, OpenMode},
    group::GroupId,
};

const SEGMENT: FileType = FileType { magic: *b"QUORATE\0", version: 4 };

/// The space reserved for the header at the start of each zone, in bytes.
const HEADER_BYTES: u64 = 64;

/// A segment header. It is made durable before the file is renamed into place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    /// The log's ID.
    pub(super) log: u64,
    /// The segment's sequence number, one higher than its predecessor's.
    pub(super) sequence: u64,
    /// The size of the file.
    pub(super) size: u64,
    /// The end offsets of the previous segment, which was fully durable when this one was created.
    pub(super) previous_end: Offsets,
}

/// The start and end offsets of a segment's two zones.
#[derive(Clone, Copy)]
pub(super) struct Zones {
    pub(super) start: Offsets,
    pub(super) end: Offsets,
}

impl Zones {
    /// Returns the zones of a segment of this size.
    pub(super) const fn of(size: u64) -> Self {
        let data = (size / 8).next_multiple_of(PAGE);
        Self { start: Offsets { index: 0, data }, end: Offsets { index: data, data: size } }
    }

    /// Returns the offsets of the first write.
    pub(super) const fn first_write(self) -> Offsets {
        Offsets { index: HEADER_BYTES, data: self.start.data + HEADER_BYTES }
    }

    /// Returns the range of the unused markers that follow an end marker at `index`.
    pub(super) fn unused(self, index: u64) -> Range<u64> {
        index + HEAD_BYTES..((index / PAGE + 2) * PAGE).min(self.end.index)
    }
}

/// An open segment file.
pub(super) struct Segment {
    pub(super) header: Header,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    /// The checksum seed for this segment. Data from another log, or from before the file was recycled, fails
    /// its checksum under this seed.
    pub(super) seed: u32,
    /// Whether corruption was detected in this segment and the rest of it has not been scrubbed since.
    pub(super) is_suspect: AtomicBool,
}

/// A preallocated file that can become a segment.
pub(super) struct SpareFile {
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    pub(super) size: u64,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = SEGMENT.encode_header(self);
        bytes.resize(to_usize(HEADER_BYTES), 0);
        bytes
    }

    fn seed(&self) -> u32 {
        seed(0, [self.log, self.sequence])
    }

    /// Reads the header of segment `sequence` from a file of `size` bytes. One intact copy is sufficient.
    pub(super) fn read(file: &dyn File, path: &Path, size: u64, sequence: u64) -> Result<Self, OpenError> {
        let read = |offset| {
            let (header, _) = SEGMENT.read_header::<Self>(file, path, offset)?;
            let sizes = DiskOptions::SEGMENT_BYTES_MIN..=DiskOptions::SEGMENT_BYTES_MAX;
            if header.sequence != sequence || !sizes.contains(&header.size) {
                return Err(Corruption::new(path, offset, "the header belongs to another file").into());
            }
            Ok(header)
        };
        match (read(0), read(Zones::of(size).start.data)) {
            (Ok(first), Ok(second)) if first != second => {
                Err(Corruption::new(path, 0, "the two copies of the header differ").into())
            }
            (Ok(header), _) | (_, Ok(header)) => Ok(header),
            (Err(_), Err(error)) if error.is_exhausted() => Err(error),
            (Err(error @ OpenError::Io { .. }), Err(_)) if error.is_corruption() => {
                Err(Corruption::new(path, 0, format!("both copies of the header are lost ({error})")).into())
            }
            (Err(error), Err(_)) => Err(error),
        }
    }
}

impl Segment {
    pub(super) fn new(path: PathBuf, file: Box<dyn File>, header: Header) -> Self {
        Self { header, path, file, seed: header.seed(), is_suspect: AtomicBool::new(false) }
    }

    pub(super) const fn sequence(&self) -> u64 {
        self.header.sequence
    }

    pub(super) const fn zones(&self) -> Zones {
        Zones::of(self.header.size)
    }

    pub(super) const fn codec(&self, group: GroupId) -> EntryCodec {
        EntryCodec { seed: self.seed, group }
    }

    /// Checks that the file is still at its path, so that a restart would find it.
    pub(super) fn check_name(&self) -> Result<(), OpenError> {
        if self.file.is_gone_from(&self.path) { Err(OpenError::Gone(self.path.clone())) } else { Ok(()) }
    }

    /// Fsyncs the segment. Fails if the file was unlinked or moved, since the data is then not durable even
    /// though the fsync succeeds.
    pub(super) fn sync(&self) -> Result<(), OpenError> {
        self.file.sync_data().context("fsync", &self.path)?;
        self.check_name()
    }

    /// Rewrites every page that overlaps `range`, placing `bytes` at the start of the range.
    ///
    /// An unreadable page can only be overwritten in full. If `may_clear` is set, the rest of such a page is
    /// zeroed; otherwise the call fails. Returns whether any page was zeroed.
    pub(super) fn patch(&self, range: Range<u64>, bytes: &[u8], may_clear: bool) -> Result<bool, OpenError> {
        let mut has_cleared = false;
        for start in (range.start / PAGE..range.end.div_ceil(PAGE)).map(|page| page * PAGE) {
            let read = || codec::read(&*self.file, &self.path, start, PAGE);
            let mut page = match read().or_else(|_| read()).or_else(|_| read()) {
                Err(error) if may_clear && error.is_corruption() => {
                    has_cleared = true;
                    ZEROS.to_vec()
                }
                page => page?,
            };
            let new = bytes.iter().skip(to_usize(start.saturating_sub(range.start)));
            let old = page.iter_mut().skip(to_usize(range.start.saturating_sub(start)));
            for (old, new) in old.zip(new) {
                *old = *new;
            }
            self.file.write_all_at(&page, start).context("write to", &self.path)?;
        }
        Ok(has_cleared)
    }
}

/// Spare files are zero-filled in writes of this size and fsynced every `BYTES_PER_FLUSH`, so that a commit
/// never waits behind a large writeback. Linux caches each write in one folio, and a commit to a larger folio
/// costs more CPU time.
const FILLING: &[u8] = &[0; 16 << 10];
const BYTES_PER_FLUSH: u64 = 4 << 20;

impl SpareFile {
    /// Creates a zero-filled file of `size` bytes, and renames it into place once it is durable. Stops early
    /// if `abandoned` is set.
    pub(super) fn new(
        files: &dyn FileSystem,
        directory: &Path,
        number: u64,
        size: u64,
        abandoned: &AtomicBool,
    ) -> Result<Self, OpenError> {
        let path = FileName::Spare(number).path(directory);
        let temporary = unfinished(&path);
        remove_if_exists(files, &temporary)?;
        let file = files.open(&temporary, OpenMode::CreateNew).context("create", &temporary)?;
        let made = fill(&*file, size, abandoned).context("write zeros to", &temporary);
        let named = made.and_then(|()| files.rename(&temporary, &path).context("rename", &temporary));
        // Best-effort cleanup: a leftover file only wastes space, and is removed when the log is reopened.
        named.inspect_err(|_| drop(files.remove(&temporary)))?;
        Ok(Self { path, file, size })
    }

    // A spare file becomes a segment in four steps: write the header, fsync it, rename the file, and fsync
    // the directory. A segment therefore never has an incomplete header, and the file's old contents can
    // never be read as a segment. The log is unchanged until the rename, because a spare file's header is
    // ignored.

    /// Writes the segment header and an end marker at the start of each zone.
    pub(super) fn write_header(&self, header: &Header) -> Result<(), OpenError> {
        let seed = header.seed();
        let zones = Zones::of(self.size);
        zones.start.both().into_iter().try_for_each(|start| {
            let marker = Head::new(seed, zones.start, &[]).encode(seed, start + HEADER_BYTES, &[]);
            let mut page = [header.encode(), marker].concat();
            if start == zones.start.index {
                page.extend(Head::unused(seed, zones.unused(HEADER_BYTES)));
            }
            page.resize(page.len().max(to_usize(PAGE)), 0);
            self.file.write_all_at(&page, start).context("write to", &self.path)
        })
    }

    /// Makes the header durable.
    pub(super) fn sync(&self) -> Result<(), OpenError> {
        self.file.sync_data().context("fsync", &self.path)
    }

    /// Renames the file to segment `sequence`. The rename is durable after the next directory fsync.
    pub(super) fn rename(
        &self,
        files: &dyn FileSystem,
        directory: &Path,
        sequence: u64,
    ) -> Result<PathBuf, OpenError> {
        let path = FileName::Segment(sequence).path(directory);
        files.rename(&self.path, &path).context("rename", &self.path)?;
        Ok(path)
    }
}

fn fill(file: &dyn File, size: u64, abandoned: &AtomicBool) -> io::Result<()> {
    let mut offset = 0;
    while offset < size {
        if abandoned.load(Ordering::Relaxed) {
            return Err(io::Error::other("the log is being closed"));
        }
        let count = (FILLING.len() as u64).min(size - offset);
        file.write_all_at(&FILLING[..to_usize(count)], offset)?;
        offset += count;
        if offset.is_multiple_of(BYTES_PER_FLUSH) {
            file.sync_data()?;
        }
    }
    file.sync_all()
}

/// Removes a file if it exists.
pub(super) fn remove_if_exists(files: &dyn FileSystem, path: &Path) -> Result<(), OpenError> {
    match files.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("remove", path),
        _ => Ok(()),
    }
}
