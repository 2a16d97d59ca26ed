//! Benchmark helpers for the on-disk log, and a plain-file baseline that writes and fsyncs the same number of
//! bytes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

use bytes::Bytes;
use quorate::{
    GroupId, NodeId,
    consensus::{Entries, Entry, EntryId, HardState, LogIndex, Membership, Ready, Term},
    log::{DiskLog, DiskOptions, DiskStorage},
};
use slog::{Discard, Logger, o};

use crate::Failure;

/// The size of a frame without its entries.
const FRAME_HEAD_BYTES: usize = 48;
/// The size of an entry in the log without its payload.
const ENTRY_HEAD_BYTES: usize = 16;

/// Returns about how many bytes the log writes to its data zone for this number of entries of this size.
#[must_use]
pub fn frame_bytes(entries: usize, entry_bytes: usize) -> usize {
    FRAME_HEAD_BYTES + entries * (ENTRY_HEAD_BYTES + entry_bytes)
}

/// Opens the log in a directory, with the default options.
///
/// # Errors
/// Fails if the log cannot be opened.
pub fn open(directory: &Path) -> Result<DiskStorage, Failure> {
    let initial_members = Membership::of_voters([1, 2, 3].map(NodeId));
    let log = DiskLog::open(directory, DiskOptions::default(), Logger::root(Discard, o!()))?;
    Ok(log.group(GroupId::DEFAULT, NodeId(1), initial_members)?)
}

/// Returns a `Ready` with an entry for each payload, beginning at index `first`, and a hard state.
///
/// # Errors
/// Fails if the entries are not contiguous, which is not expected: their indices are generated here.
pub fn ready(first: u64, payloads: impl IntoIterator<Item = Bytes>) -> Result<Ready, Failure> {
    let ids = (first..).map(|index| EntryId::new(1, index));
    let entries: Vec<_> = ids.zip(payloads).map(|(id, payload)| Entry::command(id, payload)).collect();
    let hard_state = HardState {
        term: Term(1),
        vote: Some(NodeId(1)),
        commit: LogIndex(first).previous(),
        ..HardState::default()
    };
    Ok(Ready {
        entries: vec![Entries::try_from(entries)?],
        hard_state: Some(hard_state),
        must_sync: true,
        ..Ready::default()
    })
}

/// A prewritten file, like a log segment. Overwriting it changes only data, not metadata.
pub struct RawFile {
    file: File,
    offset: u64,
    buffer: Vec<u8>,
}

impl RawFile {
    const BYTES: u64 = 64 << 20;

    /// Creates a file and writes it once.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = fs::OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        let zeros = vec![0; 1 << 20];
        for offset in (0..Self::BYTES).step_by(zeros.len()) {
            file.write_all_at(&zeros, offset)?;
        }
        file.sync_all()?;
        Ok(Self { file, offset: 0, buffer: Vec::new() })
    }

    /// Writes `bytes` bytes after the previous write and fsyncs them.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub fn write(&mut self, bytes: usize) -> io::Result<()> {
        self.buffer.resize(bytes, b'y');
        if self.offset + bytes as u64 > Self::BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(&self.buffer, self.offset)?;
        self.offset += bytes as u64;
        self.file.sync_data()
    }
}
