//! The snapshot file format. Snapshots are written, read and verified in chunks.
//!
//! ```text
//! header: log group last-entry membership
//! chunk: bytes checksum
//! chunk: …
//! ```
//!
//! Every chunk holds 1 MiB of data except the last, which is shorter. Each checksum is seeded with the chunk
//! number.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    consensus::{EntryId, Membership},
    env::{File, FileSystem, OpenMode},
    error::{Corruption, IoContext, OpenError},
    format::{
        codec::{self, FileType, checksum, seed, to_usize},
        file_names::FileName,
    },
    group::GroupId,
};

const SNAPSHOT: FileType = FileType { magic: *b"QUORSNAP", version: 3 };
pub(super) const CHUNK_BYTES: u64 = 1 << 20;
const CHECKSUM_BYTES: u64 = 4;

/// The number of bytes written between fsyncs. Log fsyncs queue behind snapshot fsyncs on the same disk, so
/// fsyncing a large snapshot all at once would stall clients for seconds.
const FLUSH_BYTES: u64 = 8 << 20;

/// The log and the group to which a snapshot belongs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// The log's ID.
    pub(crate) log: u64,
    pub(crate) group: GroupId,
}

impl Owner {
    /// Returns the checksum seed for the snapshot at `last`.
    fn seed(self, last: EntryId) -> u32 {
        seed(self.group.0, [self.log, last.index.0, last.term.0])
    }
}

fn chunk_checksum(file_seed: u32, number: u64, bytes: &[u8]) -> [u8; 4] {
    checksum(seed(file_seed, [number]), bytes).to_le_bytes()
}

/// Writes a snapshot to a new file. Must not be used again after an error.
pub(crate) struct SnapshotFileWriter<'a> {
    file: &'a dyn File,
    seed: u32,
    /// The current end of the file.
    offset: u64,
    /// The number of chunks in the file.
    chunks: u64,
    /// The data of the next chunk.
    buffer: Vec<u8>,
}

impl<'a> SnapshotFileWriter<'a> {
    pub(crate) fn new(
        file: &'a dyn File,
        owner: Owner,
        last: EntryId,
        membership: &Membership,
    ) -> io::Result<Self> {
        let header = SNAPSHOT.encode_header(&(owner, last, membership));
        file.write_all_at(&header, 0)?;
        Ok(Self { file, seed: owner.seed(last), offset: header.len() as u64, chunks: 0, buffer: Vec::new() })
    }

    /// Writes the last chunk, which may be empty, and makes the file durable.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.put_chunk()?;
        self.file.sync_all()
    }

    fn put_chunk(&mut self) -> io::Result<()> {
        self.buffer.reserve_exact(to_usize(CHECKSUM_BYTES));
        self.buffer.extend(chunk_checksum(self.seed, self.chunks, &self.buffer));
        self.file.write_all_at(&self.buffer, self.offset)?;
        self.offset += self.buffer.len() as u64;
        self.chunks += 1;
        self.buffer.clear();
        if self.chunks.is_multiple_of(FLUSH_BYTES / CHUNK_BYTES) { self.file.sync_data() } else { Ok(()) }
    }
}

impl Write for SnapshotFileWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = to_usize(CHUNK_BYTES) - self.buffer.len();
        let taken = bytes.len().min(room);
        self.buffer.extend_from_slice(&bytes[..taken]);
        if taken == room {
            self.put_chunk()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An open snapshot file whose header is valid.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    file: Arc<dyn File>,
    path: PathBuf,
    seed: u32,
    /// The offset of the first chunk.
    start: u64,
    /// The size of the data, in bytes.
    pub(crate) size: u64,
    pub(crate) membership: Membership,
}

impl SnapshotFile {
    /// Opens the snapshot of `owner` at `last` in `directory`.
    pub(crate) fn open(
        files: &dyn FileSystem,
        directory: &Path,
        owner: Owner,
        last: EntryId,
    ) -> Result<Self, OpenError> {
        let path = &FileName::Snapshot(owner.group, last).path(directory);
        let file: Arc<dyn File> = files.open(path, OpenMode::Read).context("open", path)?.into();
        let ((own, own_last, membership), start) = SNAPSHOT.read_header(&*file, path, 0)?;
        if (own, own_last) != (owner, last) {
            return Err(
                Corruption::new(path, 0, "this snapshot belongs to another log, group or entry").into()
            );
        }
        let bytes = file.size().context("read the size of", path)?.saturating_sub(start);
        let chunks = bytes / (CHUNK_BYTES + CHECKSUM_BYTES);
        let rest = bytes % (CHUNK_BYTES + CHECKSUM_BYTES);
        let size = chunks * CHUNK_BYTES + rest.saturating_sub(CHECKSUM_BYTES);
        Ok(Self { file, path: path.to_owned(), seed: owner.seed(last), start, size, membership })
    }

    /// Verifies the whole file, and returns the size of its data in bytes.
    pub(crate) fn check(&self) -> Result<u64, OpenError> {
        (0..=self.size / CHUNK_BYTES).try_for_each(|number| self.chunk(number).map(drop))?;
        Ok(self.size)
    }

    /// Returns the verified data of a chunk.
    pub(super) fn chunk(&self, number: u64) -> Result<Vec<u8>, OpenError> {
        let offset = self.start + number * (CHUNK_BYTES + CHECKSUM_BYTES);
        let length = (self.size - number * CHUNK_BYTES).min(CHUNK_BYTES);
        let mut bytes = codec::read(&*self.file, &self.path, offset, length + CHECKSUM_BYTES)?;
        if bytes.split_off(to_usize(length)) != chunk_checksum(self.seed, number, &bytes) {
            let reason = "a snapshot chunk does not match its checksum, or the file is truncated";
            return Err(Corruption::new(&self.path, offset, reason).into());
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A file that discards its contents and counts the bytes written since the last fsync.
    #[derive(Default)]
    struct Unflushed {
        now: AtomicU64,
        most: AtomicU64,
    }

    impl File for Unflushed {
        fn read_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<usize> {
            Ok(0)
        }

        fn write_at(&self, bytes: &[u8], _offset: u64) -> io::Result<usize> {
            let now = self.now.fetch_add(bytes.len() as u64, Ordering::Relaxed) + bytes.len() as u64;
            self.most.fetch_max(now, Ordering::Relaxed);
            Ok(bytes.len())
        }

        fn sync_data(&self) -> io::Result<()> {
            self.now.store(0, Ordering::Relaxed);
            Ok(())
        }

        fn sync_all(&self) -> io::Result<()> {
            self.sync_data()
        }

        fn size(&self) -> io::Result<u64> {
            Ok(0)
        }

        fn set_size(&self, _size: u64) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn large_snapshot_is_fsynced_incrementally() {
        let file = Unflushed::default();
        let owner = Owner { log: 1, group: GroupId::DEFAULT };
        let mut writer =
            SnapshotFileWriter::new(&file, owner, EntryId::default(), &Membership::default()).unwrap();
        for _ in 0..40 {
            writer.write_all(&[7; to_usize(CHUNK_BYTES)]).unwrap();
        }
        writer.finish().unwrap();
        let most = file.most.into_inner();
        assert!(most < FLUSH_BYTES + 2 * CHUNK_BYTES, "{most} bytes were written without an fsync");
    }
}
