//! A segment, which is a file of the log with a fixed size, written from the beginning to the end.
//!
//! All blocks of the file were written before it became a segment, with zeros or with earlier frames. So writing a
//! frame changes neither the file's size nor its block map, and needs only one flush of the device.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use super::{
    error::{Damage, IoContext, OpenError},
    format::{
        codec::{PAGE, seed},
        file_names::{FileName, unfinished},
        segment_header::{Header, HeaderError, VERSION, frames_start},
    },
};
use crate::env::{File, FileSystem, OpenMode};

/// A file of the log.
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    /// The seed of the checksums in this segment.
    pub(super) seed: u32,
    /// The offset of the first frame.
    pub(super) start: u64,
    pub(super) size: u64,
    pub(super) header: Header,
}

/// A spare file, which can become a segment.
pub(super) struct SpareFile {
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    pub(super) size: u64,
}

impl Segment {
    /// Returns the segment in `file`, which has this header.
    pub(super) fn new(path: PathBuf, file: Box<dyn File>, header: Header) -> Self {
        let (Header { sequence, size, .. }, start) = (header, PAGE as u64);
        Self { sequence, path, file, seed: seed(header.log, sequence), start, size, header }
    }

    /// Checks that a restart would find this file.
    pub(super) fn check_name(&self) -> Result<(), OpenError> {
        if self.file.is_gone_from(&self.path) { Err(OpenError::Gone(self.path.clone())) } else { Ok(()) }
    }
}

/// Returns the offset of the header's copy in a file of this size. It stays there until the segment is nearly full, and
/// by then each index has a copy.
pub(super) const fn header_copy_offset(size: u64) -> u64 {
    (size / PAGE as u64).saturating_sub(1) * PAGE as u64
}

/// Reads the header at `offset` of a segment, whose file has this size.
pub(super) fn read_header(file: &dyn File, path: &Path, size: u64, offset: u64) -> Result<Header, OpenError> {
    let explain = |error| match error {
        HeaderError::Version(found) => OpenError::Version { path: path.to_owned(), found, known: VERSION },
        HeaderError::Damaged => Damage::new(path, 0, "the header does not match its checksum").into(),
    };
    let cut_short = || OpenError::from(Damage::new(path, size, "the file is cut short"));
    let mut prefix = [0; Header::PREFIX_BYTES];
    if size < prefix.len() as u64 {
        return Err(cut_short());
    }
    file.read_exact_at(&mut prefix, offset).context("read", path)?;
    let length = Header::length(&prefix).map_err(explain)?;
    if frames_start(length) > size {
        return Err(cut_short());
    }
    let mut bytes = vec![0; usize::try_from(length).unwrap_or_default()];
    file.read_exact_at(&mut bytes, offset).context("read", path)?;
    Header::decode(&bytes).map_err(explain)
}

/// The size of one write, and the number of bytes between two flushes. The flushes are frequent, so that a commit never
/// has to wait for many of these bytes.
const ZEROS: &[u8] = &[0; 256 << 10];
const BYTES_PER_FLUSH: u64 = 4 << 20;

impl SpareFile {
    /// Creates a file of `size` zeros. It gets its final name when it is durable. If `abandoned` becomes true, stops
    /// early.
    pub(super) fn new(
        files: &dyn FileSystem,
        directory: &Path,
        number: u64,
        size: u64,
        abandoned: &AtomicBool,
    ) -> Result<Self, OpenError> {
        let path = FileName::Spare(number).path(directory);
        let temporary = unfinished(&path);
        remove_if_there(files, &temporary)?;
        let file = files.open(&temporary, OpenMode::CreateNew).context("create", &temporary)?;
        let made = fill(&*file, size, abandoned).context("write zeros to", &temporary);
        let named = made.and_then(|()| files.rename(&temporary, &path).context("rename", &temporary));
        if let Err(error) = named {
            // An unfinished file only uses disk space. If it cannot be removed now, the next opening of the log removes
            // it.
            let _ = files.remove(&temporary);
            return Err(error);
        }
        Ok(Self { path, file, size })
    }

    // A spare file becomes a segment in four steps: write the header, flush it, rename the file, and flush the
    // directory. So a segment never has an incomplete header, and the file's earlier contents can never be read as a
    // segment. Before the rename, the log has not changed, because the header of a spare file has no meaning.

    /// Writes the header of the future segment, and its copy.
    pub(super) fn write_header(&self, header: &Header) -> Result<(), OpenError> {
        let (page, offsets) = (header.encode(), [0, header_copy_offset(self.size)]);
        offsets.iter().try_for_each(|at| self.file.write_all_at(&page, *at)).context("write to", &self.path)
    }

    /// Makes the header durable.
    pub(super) fn sync(&self) -> Result<(), OpenError> {
        self.file.sync_data().context("flush", &self.path)
    }

    /// Renames the file to the name of segment `sequence`. The new name is durable after the next flush of the
    /// directory.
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
        let count = (ZEROS.len() as u64).min(size - offset);
        file.write_all_at(&ZEROS[..usize::try_from(count).unwrap_or(ZEROS.len())], offset)?;
        offset += count;
        if offset.is_multiple_of(BYTES_PER_FLUSH) {
            file.sync_data()?;
        }
    }
    file.sync_all()
}

/// Removes a file if it exists.
pub(super) fn remove_if_there(files: &dyn FileSystem, path: &Path) -> Result<(), OpenError> {
    match files.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("remove", path),
        _ => Ok(()),
    }
}
