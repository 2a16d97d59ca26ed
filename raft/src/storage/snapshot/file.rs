//! The file of a snapshot. It is written, read and verified in chunks.
//!
//! ```text
//! magic version checksum length | log last-entry membership group
//! chunk: length checksum bytes
//! chunk: …
//! magic total-length chunks checksum
//! ```

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    consensus::{EntryId, Membership},
    env::{File, FileSystem, OpenMode},
    group::GroupId,
    storage::{
        error::{Damage, IoContext, OpenError},
        format::{
            codec::{Fields, Put, checksum, seed},
            segment_header::LENGTH_MAX,
        },
    },
};

/// The version of the format.
const VERSION: u32 = 2;

const MAGIC: [u8; 8] = *b"QUORSNAP";
const END_MAGIC: [u8; 8] = *b"QSNAPEND";
/// The size of the magic bytes, version, checksum and length.
const PREFIX: usize = 24;
const FOOTER: usize = 28;
const CHUNK_HEAD: usize = 8;
const CHUNK_BYTES: usize = 1 << 20;

/// The file is flushed each time after this many bytes. The log uses the same disk, and its flushes have to wait for
/// those of the snapshot. With small steps, a client waits for a moment. If a large snapshot were flushed at once, it
/// would wait for seconds.
const FLUSH_BYTES: u64 = 8 << 20;

/// The log and the group to which a snapshot belongs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    /// The id of the log.
    pub(crate) log: u64,
    pub(crate) group: GroupId,
}

impl Owner {
    /// Returns the seed of the checksums in a snapshot at `last`.
    fn seed(self, last: EntryId) -> u32 {
        checksum(seed(self.log, last.index.0), &self.group.0.to_le_bytes())
    }
}

/// Writes a snapshot to a new file.
pub(crate) struct SnapshotFileWriter<'a> {
    file: &'a dyn File,
    seed: u32,
    /// The current end of the file.
    offset: u64,
    /// The end of the file at the last flush.
    flushed: u64,
    /// The head of the file, or space for the head of a chunk, followed by the chunk's bytes.
    buffer: Vec<u8>,
    /// The offset of the chunk's bytes in `buffer`.
    chunk: usize,
    total: u64,
    chunks: u64,
}

impl<'a> SnapshotFileWriter<'a> {
    pub(crate) fn new(file: &'a dyn File, owner: Owner, last: EntryId, membership: &Membership) -> Self {
        let mut buffer = encode_head(owner, last, membership);
        buffer.resize(buffer.len() + CHUNK_HEAD, 0);
        let chunk = buffer.len();
        Self { file, seed: owner.seed(last), offset: 0, flushed: 0, buffer, chunk, total: 0, chunks: 0 }
    }

    /// Writes the end of the file, and makes the file durable.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.put_chunk()?;
        let mut footer = END_MAGIC.to_vec();
        footer.put_u64(self.total);
        footer.put_u64(self.chunks);
        footer.put_u32(checksum(self.seed, &footer));
        self.file.write_all_at(&footer, self.offset)?;
        self.file.sync_all()
    }

    /// Writes the buffered chunk. The last one may be empty.
    fn put_chunk(&mut self) -> io::Result<()> {
        let (head, bytes) = self.buffer.split_at_mut(self.chunk);
        let (length, sum) = (u32::try_from(bytes.len()).unwrap_or(u32::MAX), checksum(self.seed, bytes));
        let start = head.len() - CHUNK_HEAD;
        head[start..start + 4].copy_from_slice(&length.to_le_bytes());
        head[start + 4..].copy_from_slice(&sum.to_le_bytes());
        self.total += u64::from(length);
        self.chunks += 1;
        self.file.write_all_at(&self.buffer, self.offset)?;
        self.offset += self.buffer.len() as u64;
        if self.offset - self.flushed >= FLUSH_BYTES {
            self.file.sync_data()?;
            self.flushed = self.offset;
        }
        self.buffer.clear();
        self.buffer.resize(CHUNK_HEAD, 0);
        self.chunk = CHUNK_HEAD;
        Ok(())
    }
}

impl Write for SnapshotFileWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = CHUNK_BYTES - (self.buffer.len() - self.chunk);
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

fn encode_head(owner: Owner, last: EntryId, membership: &Membership) -> Vec<u8> {
    let mut fields = Vec::new();
    fields.put_u64(owner.log);
    fields.put_id(last);
    fields.put_membership(membership);
    fields.put_u32(owner.group.0);
    let mut head = MAGIC.to_vec();
    head.put_u32(VERSION);
    head.put_u32(checksum(0, &fields));
    head.put_u64((PREFIX + fields.len()) as u64);
    head.extend_from_slice(&fields);
    head
}

/// An open snapshot file whose head and footer are valid.
pub(crate) struct SnapshotFile {
    raw: RawFile,
    /// The offset of the first chunk.
    start: u64,
    /// The size of the data, in bytes.
    total: u64,
    chunks: u64,
    pub(crate) membership: Membership,
}

/// The head of the file.
struct Head {
    length: u64,
    membership: Membership,
}

/// A file whose contents are not verified yet.
#[derive(Clone)]
struct RawFile {
    file: Arc<dyn File>,
    path: PathBuf,
    size: u64,
    seed: u32,
}

impl SnapshotFile {
    /// Opens the file at `path`, and checks that it is the snapshot of `owner` at `last`.
    pub(crate) fn open(
        files: &dyn FileSystem,
        path: &Path,
        owner: Owner,
        last: EntryId,
    ) -> Result<Self, OpenError> {
        let file: Arc<dyn File> = files.open(path, OpenMode::Read).context("open", path)?.into();
        let size = file.size().context("read the size of", path)?;
        let raw = RawFile { file, path: path.to_owned(), size, seed: owner.seed(last) };
        let Head { length: start, membership } = raw.read_head(owner, last)?;
        let (total, chunks) = raw.read_footer(start)?;
        Ok(Self { raw, start, total, chunks, membership })
    }

    /// Returns a reader of the data.
    pub(crate) fn chunks(&self) -> Chunks {
        let raw = self.raw.clone();
        Chunks {
            raw,
            offset: self.start,
            left: self.total,
            chunks: self.chunks,
            bytes: Vec::new(),
            position: 0,
        }
    }

    /// Verifies the whole file, and returns the size of its data in bytes.
    pub(crate) fn check(&self) -> Result<u64, OpenError> {
        let mut chunks = self.chunks();
        while chunks.advance()? {}
        Ok(self.total)
    }

    /// Returns the size of the data, in bytes.
    pub(crate) const fn size(&self) -> u64 {
        self.total
    }
}

impl RawFile {
    fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, OpenError> {
        // Check this before allocating memory, because the length may come from the disk.
        if offset.checked_add(length as u64).is_none_or(|end| end > self.size) {
            return Err(self.damage(offset, "the snapshot is cut short"));
        }
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset).context("read", &self.path)?;
        Ok(bytes)
    }

    fn damage(&self, offset: u64, what: &str) -> OpenError {
        Damage::new(&self.path, offset, what).into()
    }

    fn read_head(&self, owner: Owner, last: EntryId) -> Result<Head, OpenError> {
        let not_one = || self.damage(0, "this is no snapshot");
        let prefix = self.read(0, PREFIX)?;
        let mut fields = Fields(prefix.strip_prefix(&MAGIC).ok_or_else(not_one)?);
        let (Some(version), Some(sum), Some(length)) = (fields.u32(), fields.u32(), fields.u64()) else {
            return Err(not_one());
        };
        if version != VERSION {
            return Err(OpenError::Version { path: self.path.clone(), found: version, known: VERSION });
        }
        let body = length.checked_sub(PREFIX as u64).filter(|&body| body <= LENGTH_MAX);
        let body = body.and_then(|body| usize::try_from(body).ok()).ok_or_else(not_one)?;
        let bytes = self.read(PREFIX as u64, body)?;
        let mut fields = Fields(&bytes);
        let (own_log, own_last, membership) = (fields.u64(), fields.id(), fields.membership());
        let own_group = fields.u32();
        let Some(membership) = membership.filter(|_| checksum(0, &bytes) == sum) else {
            return Err(self.damage(0, "the head of the snapshot does not match its checksum"));
        };
        if own_log != Some(owner.log) || own_group != Some(owner.group.0) || own_last != Some(last) {
            return Err(self.damage(0, "this snapshot belongs to another log, group or entry"));
        }
        Ok(Head { length, membership })
    }

    /// Returns the size of the data in bytes, and the number of chunks.
    fn read_footer(&self, data: u64) -> Result<(u64, u64), OpenError> {
        let start = self.size.saturating_sub(FOOTER as u64);
        let footer = self.read(start, FOOTER)?;
        let mut fields = Fields(footer.strip_prefix(&END_MAGIC).unwrap_or_default());
        let (Some(total), Some(chunks), Some(sum)) = (fields.u64(), fields.u64(), fields.u32()) else {
            return Err(self.damage(start, "the end of the snapshot is missing"));
        };
        // The file's size must match the footer. This check also prevents a wrong footer from causing large
        // allocations.
        let heads = chunks.checked_mul(CHUNK_HEAD as u64);
        let expected =
            heads.and_then(|heads| heads.checked_add(total)).and_then(|bytes| bytes.checked_add(data));
        if sum != checksum(self.seed, &footer[..FOOTER - 4]) || expected != Some(start) {
            return Err(self.damage(start, "the end of the snapshot does not match its checksum"));
        }
        Ok((total, chunks))
    }
}

/// Reads the data of a snapshot. It verifies each chunk before it returns any of its bytes.
pub(crate) struct Chunks {
    raw: RawFile,
    offset: u64,
    /// The number of bytes that are left to read, and the number of chunks.
    left: u64,
    chunks: u64,
    /// The current chunk, and the number of its bytes that were already returned.
    bytes: Vec<u8>,
    position: usize,
}

impl Chunks {
    /// Reads the next chunk. Returns false if there is none.
    fn advance(&mut self) -> Result<bool, OpenError> {
        if self.chunks == 0 {
            let is_whole = self.left == 0;
            return if is_whole { Ok(false) } else { Err(self.damage("a part of the snapshot is missing")) };
        }
        let head = self.raw.read(self.offset, CHUNK_HEAD)?;
        let mut fields = Fields(&head);
        let (length, sum) = (fields.u32().unwrap_or_default(), fields.u32().unwrap_or_default());
        if u64::from(length) > self.left {
            return Err(self.damage("a part of the snapshot is longer than the whole snapshot"));
        }
        let bytes = self.raw.read(self.offset + CHUNK_HEAD as u64, length as usize)?;
        if checksum(self.raw.seed, &bytes) != sum {
            return Err(self.damage("a part of the snapshot does not match its checksum"));
        }
        (self.bytes, self.position) = (bytes, 0);
        self.chunks -= 1;
        self.left -= u64::from(length);
        self.offset += CHUNK_HEAD as u64 + u64::from(length);
        Ok(true)
    }

    fn damage(&self, what: &str) -> OpenError {
        self.raw.damage(self.offset, what)
    }

    /// Like [`io::Read::read`].
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> Result<usize, OpenError> {
        while self.position == self.bytes.len() {
            if !self.advance()? {
                return Ok(0);
            }
        }
        let taken = buffer.len().min(self.bytes.len() - self.position);
        buffer[..taken].copy_from_slice(&self.bytes[self.position..self.position + taken]);
        self.position += taken;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A file that discards its contents, and counts the bytes since the last flush.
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
    fn a_large_snapshot_is_flushed_in_pieces() {
        let file = Unflushed::default();
        let owner = Owner { log: 1, group: GroupId::MAIN };
        let mut writer = SnapshotFileWriter::new(&file, owner, EntryId::default(), &Membership::default());
        for _ in 0..40 {
            writer.write_all(&[7; CHUNK_BYTES]).unwrap();
        }
        writer.finish().unwrap();
        let most = file.most.into_inner();
        assert!(most < FLUSH_BYTES + 2 * CHUNK_BYTES as u64, "{most} bytes waited for one flush");
    }
}
