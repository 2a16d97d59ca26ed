//! The snapshot of a state on disk: the files of its database, or a stream in a format of its own.
//!
//! | first byte | the rest |
//! |---|---|
//! | `0x01` | the stream |
//! | `0x02` | the number of files, and for each of them: the length of its name, the name, its size, its contents |
//!
//! Numbers have 8 bytes, and are little-endian.

use std::{
    fmt,
    io::{self, Read, Write},
    path::Path,
};

use super::{DatabaseError, OnDisk, OnDiskStateMachine};
use crate::{
    consensus::WriteSnapshotFn,
    log::{FileSystem, OpenMode},
    util::resource_errors::wait_for_descriptor,
};

const STREAM: u8 = 0x01;
const FILES: u8 = 0x02;

/// The size of the pieces in which files are read and written.
const PIECE_BYTES: usize = 256 << 10;

/// A file that is restored is synced each time after this many bytes. The log is usually on the same disk,
/// and its syncs would have to wait for that of a whole database.
const SYNC_BYTES: u64 = 32 << 20;

/// No common file system allows longer names.
const NAME_BYTES: u64 = 255;

/// A consistent copy of a state on disk: see [`OnDiskStateMachine::snapshot`].
pub enum DatabaseSnapshot {
    /// The files of the database. The receiver writes them to an empty directory, and opens the state there.
    /// This is much faster than inserting each row again, but all servers must be able to open the files of
    /// the others.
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
    /// Describes a file of `size` bytes. `name` is its name in the directory of the state, without any `/`.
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

    /// Fills `buffer` with the bytes at `offset`. With this, a test can check that they do not change.
    ///
    /// # Errors
    /// The error of the function that this was created with.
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
    pub(super) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Stream(write) => output.write_all(&[STREAM]).and_then(|()| write(output)),
            Self::Files(files) => {
                output.write_all(&[FILES])?;
                output.write_all(&(files.len() as u64).to_le_bytes())?;
                files.iter().try_for_each(|file| file.write(output))
            }
        }
    }
}

/// Reads the first byte of a snapshot, which tells its format.
pub(super) fn read_format(input: &mut dyn Read) -> Result<u8, DatabaseError> {
    let mut format = [0];
    input.read_exact(&mut format)?;
    match format {
        [format @ (STREAM | FILES)] => Ok(format),
        _ => Err("it is not the snapshot of a state on disk".into()),
    }
}

impl<D: OnDiskStateMachine> OnDisk<D> {
    /// Reads the rest of a snapshot with this [format](read_format), and creates its state in the empty
    /// `directory`.
    pub(super) fn restore(
        &self,
        format: u8,
        files: &dyn FileSystem,
        directory: &Path,
        input: &mut dyn Read,
    ) -> Result<D, DatabaseError> {
        if format == FILES {
            for _ in 0..read_number(input)? {
                restore_file(files, directory, input)?;
            }
            return self.open(directory);
        }
        let mut state = self.open(directory)?;
        state.restore(input)?;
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
    // The database takes the files that it opens for durable, so its next sync may leave them out.
    file.sync_all()
}

/// Refuses names that would lead out of the state's directory.
fn check_name(name: &str) -> io::Result<()> {
    if name.len() as u64 <= NAME_BYTES && Path::new(name).file_name() == Some(name.as_ref()) {
        return Ok(());
    }
    Err(io::Error::other(format!("{name:?} is not the name of a file in the directory of the state")))
}

/// Calls `copy` with a buffer for each piece of a file of `size` bytes, and with the offset of that piece.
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
