//! Snapshots of on-disk state machines: either the database files or a stream in an application-defined
//! format.
//!
//! | first byte | the rest |
//! |---|---|
//! | `0x01` | the stream |
//! | `0x46` | the number of files, and for each of them: the length of its name, the name, its size, its contents |
//! | `0x47` | the same, for a database that has no metadata yet |
//!
//! All numbers are 8 bytes, little-endian.

use std::{
    fmt,
    io::{self, Read, Write},
    path::Path,
};

use super::{DatabaseError, OnDisk, OnDiskStateMachine};
use crate::{
    consensus::WriteSnapshotFn,
    env::file_system,
    log::{FileSystem, OpenMode},
    util::resource_errors::wait_for_descriptor,
};

// The tags must differ from the first byte of an encoded in-memory state, which is `0x02`.
const STREAM: u8 = 0x01;
const FILES: u8 = 0x46;
/// The files of a database that has no metadata yet, such as an imported one.
const FILES_WITHOUT_METADATA: u8 = 0x47;

const FILES_NOT_FOUND: &str = "the database has no metadata after its files were restored; `snapshot` must return \
                               all of its files, and `open` must use the same names in all builds";

/// Chunk size for reading and writing files.
const PIECE_BYTES: usize = 256 << 10;

/// Bytes between fsyncs while restoring a file. The log is usually on the same disk, and its fsyncs would
/// otherwise stall behind a single fsync of the entire database.
const SYNC_BYTES: u64 = 32 << 20;

/// No common file system allows longer names.
const NAME_BYTES: u64 = 255;

/// A consistent copy of an on-disk state machine; see [`OnDiskStateMachine::snapshot`].
pub enum DatabaseSnapshot {
    /// The database files. The receiver writes them to an empty directory and opens the state machine there.
    /// This is much faster than reinserting every row, but all servers must be able to open each other's
    /// files.
    Files(Vec<SnapshotFile>),
    /// A function that writes the state in any format, which [`OnDiskStateMachine::restore`] reads.
    Stream(WriteSnapshotFn),
}

impl fmt::Debug for DatabaseSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Files(files) => f.debug_tuple("Files").field(files).finish(),
            Self::Stream(_) => f.write_str("Stream(..)"),
        }
    }
}

/// One of the [files](DatabaseSnapshot::Files) of a database, as it was when the snapshot was taken.
pub struct SnapshotFile {
    name: String,
    size: u64,
    read_at: Box<ReadAt>,
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("name", &self.name)
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}

type ReadAt = dyn Fn(&mut [u8], u64) -> io::Result<()> + Send;

impl SnapshotFile {
    /// Describes a file of `size` bytes. `name` is its name in the state machine's directory, and must not
    /// contain `/`.
    ///
    /// `read_at` fills a buffer with the bytes at an offset, like
    /// `read_exact_at`. It should own whatever keeps the
    /// database from changing these bytes, such as a read transaction. It is dropped when the snapshot is no
    /// longer needed.
    pub fn new(
        name: impl Into<String>,
        size: u64,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self { name: name.into(), size, read_at: Box::new(read_at) }
    }

    /// Fills `buffer` with the bytes at `offset`. Tests can use this to check that the contents do not
    /// change.
    ///
    /// # Errors
    /// Any error from the function passed to [`new`](Self::new).
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        (self.read_at)(buffer, offset)
    }

    fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        check_name(&self.name)?;
        output.write_all(&(self.name.len() as u64).to_le_bytes())?;
        output.write_all(self.name.as_bytes())?;
        output.write_all(&self.size.to_le_bytes())?;
        for_each_piece(self.size, |piece, offset| {
            self.read_at(piece, offset)?;
            output.write_all(piece)
        })
    }
}

impl DatabaseSnapshot {
    pub(super) fn write(&self, output: &mut dyn Write, has_metadata: bool) -> io::Result<()> {
        match self {
            Self::Stream(write) => output.write_all(&[STREAM]).and_then(|()| write(output)),
            Self::Files(files) => {
                output.write_all(&[if has_metadata { FILES } else { FILES_WITHOUT_METADATA }])?;
                output.write_all(&(files.len() as u64).to_le_bytes())?;
                files.iter().try_for_each(|file| file.write(output))
            }
        }
    }
}

/// Encodes a snapshot of a database that has metadata, as a server would.
///
/// # Errors
/// If the snapshot cannot be read.
pub fn encode_snapshot(snapshot: &DatabaseSnapshot) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    snapshot.write(&mut bytes, true)?;
    Ok(bytes)
}

/// Restores an [encoded](encode_snapshot) snapshot into the empty `directory`, as a server would.
///
/// # Errors
/// If the database fails or the snapshot is invalid.
pub fn restore_snapshot<D: OnDiskStateMachine>(
    open: &OnDisk<D>,
    directory: &Path,
    mut snapshot: &[u8],
) -> Result<D, DatabaseError> {
    open.restore(read_format(&mut snapshot)?, &*file_system(), directory, &mut snapshot)
}

/// Reads a snapshot's first byte, which identifies its format.
pub(super) fn read_format(input: &mut dyn Read) -> Result<u8, DatabaseError> {
    let mut format = [0];
    input.read_exact(&mut format)?;
    match format {
        [format @ (STREAM | FILES | FILES_WITHOUT_METADATA)] => Ok(format),
        _ => Err("not a snapshot of an on-disk state machine".into()),
    }
}

impl<D: OnDiskStateMachine> OnDisk<D> {
    /// Reads the rest of a snapshot in the given [format](read_format), and restores it into the empty
    /// `directory`.
    pub(super) fn restore(
        &self,
        format: u8,
        files: &dyn FileSystem,
        directory: &Path,
        input: &mut dyn Read,
    ) -> Result<D, DatabaseError> {
        if format == STREAM {
            let mut state = self.open(directory)?;
            state.restore(input)?;
            return Ok(state);
        }
        for _ in 0..read_number(input)? {
            restore_file(files, directory, input)?;
        }
        let state = self.open(directory)?;
        // Otherwise, a build that looks for other files would silently continue with an empty database.
        if format == FILES && state.metadata(0)?.is_none() {
            return Err(FILES_NOT_FOUND.into());
        }
        Ok(state)
    }
}

fn restore_file(files: &dyn FileSystem, directory: &Path, input: &mut dyn Read) -> io::Result<()> {
    let mut name = String::new();
    let length = read_number(input)?;
    input.take(length.min(NAME_BYTES + 1)).read_to_string(&mut name)?;
    check_name(&name)?;
    let file = wait_for_descriptor(|| files.open(&directory.join(&name), OpenMode::CreateNew))?;
    for_each_piece(read_number(input)?, |piece, offset| {
        input.read_exact(piece)?;
        if offset > 0 && offset.is_multiple_of(SYNC_BYTES) {
            file.sync_data()?;
        }
        file.write_all_at(piece, offset)
    })?;
    // Fsync the file here. The database assumes that existing files are durable, so its next sync may skip
    // them.
    file.sync_all()
}

/// Rejects names that would escape the state machine's directory.
fn check_name(name: &str) -> io::Result<()> {
    if name.len() as u64 <= NAME_BYTES && Path::new(name).file_name() == Some(name.as_ref()) {
        return Ok(());
    }
    Err(io::Error::other(format!("{name:?} is not the name of a file in the state machine's directory")))
}

/// Calls `copy` with a buffer and an offset for each chunk of a file of `size` bytes.
fn for_each_piece(size: u64, mut copy: impl FnMut(&mut [u8], u64) -> io::Result<()>) -> io::Result<()> {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut offset = 0;
    while offset < size {
        let bytes = usize::try_from(size - offset).map_or(PIECE_BYTES, |left| left.min(PIECE_BYTES));
        copy(&mut buffer[..bytes], offset)?;
        offset += bytes as u64;
    }
    Ok(())
}

fn read_number(input: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
