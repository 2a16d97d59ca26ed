//! Storage for the small bookkeeping files in a data directory.
//!
//! Each file consists of two identical, page-aligned halves, so it survives one corrupt page. A half contains
//! a CRC-32 of its remaining bytes and the value's length (4 bytes each, little-endian), the [encoded](Stored)
//! value, and zero padding. The file is replaced atomically, so a crash leaves either the old or the new
//! version.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use slog::{Logger, warn};

use crate::{
    env::{OpenMode, sync::Mutex},
    error::ServerError,
    log::FileSystem,
    util::{atomic_file, codec::DecodeError, resource_errors::is_exhausted},
};

const PAGE: usize = 4096;

/// The value in a [`MetaFile`]. The first byte of its encoding is the format version.
pub(crate) trait Stored: Sized {
    /// The version that [`encode`](Self::encode) writes.
    const VERSION: u8;

    fn encode(&self) -> Vec<u8>;

    /// Decodes this version or any earlier one.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError>;
}

/// A small file that can be repaired from memory.
pub(crate) struct MetaFile {
    files: Arc<dyn FileSystem>,
    pub(crate) path: PathBuf,
    /// The encoded value that was last read or written, or `None` if there is no file. Locked during a write.
    stored: Mutex<Option<Vec<u8>>>,
}

impl MetaFile {
    pub(crate) fn new(files: Arc<dyn FileSystem>, path: PathBuf) -> Self {
        Self { files, path, stored: Mutex::default() }
    }

    /// Reads the value. Returns `None` if there is no such file.
    pub(crate) fn read<T: Stored>(&self) -> Result<Option<T>, ServerError> {
        let path = &self.path;
        let directory = || path.parent().unwrap_or(path).to_owned();
        let corrupt = || ServerError::Corrupt { path: path.clone(), problem: "is corrupt" };
        let value = match copies(&*self.files, path) {
            Ok([first, second]) => first.or(second).ok_or_else(corrupt)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(cause) => return Err(ServerError::Directory { path: directory(), cause }),
        };
        *self.stored.lock() = Some(value.clone());
        if value.first().is_some_and(|version| *version > T::VERSION) {
            return Err(ServerError::UnknownFormat(directory()));
        }
        T::decode(&value).map(Some).map_err(|_| corrupt())
    }

    /// Replaces the file. The new value is durable when this returns.
    pub(crate) fn write(&self, value: &impl Stored) -> io::Result<()> {
        let mut stored = self.stored.lock();
        let value = value.encode();
        atomic_file::write(&*self.files, &self.path, &contents(&value))?;
        *stored = Some(value);
        Ok(())
    }

    /// Rewrites the file if it differs from the value last read or written. Returns a message if a restart
    /// would still be unable to read that value.
    pub(crate) fn repair(&self, logger: &Logger) -> Option<String> {
        let stored = self.stored.lock();
        let intact_halves = match copies(&*self.files, &self.path) {
            Ok(halves) => halves.iter().filter(|half| half.is_some() && **half == *stored).count(),
            Err(error) if is_exhausted(&error) => return None,
            Err(error) if error.kind() == io::ErrorKind::NotFound && stored.is_none() => return None,
            Err(_) => 0,
        };
        let repaired = match &*stored {
            _ if intact_halves == 2 => return None,
            Some(value) => atomic_file::write(&*self.files, &self.path, &contents(value)),
            None => self.files.remove(&self.path),
        };
        let path = self.path.display();
        if let Err(error) = repaired {
            return (intact_halves == 0)
                .then(|| format!("{path} is corrupt and cannot be repaired: {error}"));
        }
        warn!(logger, "{path} was corrupt and has been repaired; if this happens again, replace the disk");
        None
    }
}

/// Returns the file contents for an encoded value.
pub(super) fn contents(value: &[u8]) -> Vec<u8> {
    let mut rest = [&u32::try_from(value.len()).unwrap_or(u32::MAX).to_le_bytes(), value].concat();
    rest.resize((rest.len() + 4).next_multiple_of(PAGE) - 4, 0);
    atomic_file::with_checksum(&rest).repeat(2)
}

/// Returns the encoded value from each intact half. Fails if neither can be read.
fn copies(files: &dyn FileSystem, path: &Path) -> io::Result<[Option<Vec<u8>>; 2]> {
    let file = files.open(path, OpenMode::Read)?;
    let half = file.size()? / 2;
    let read = |offset| {
        file.evict(offset, half);
        let mut bytes = vec![0; usize::try_from(half).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, offset)?;
        let fields = atomic_file::check(&bytes).and_then(<[u8]>::split_first_chunk);
        Ok(fields
            .and_then(|(length, rest)| rest.get(..u32::from_le_bytes(*length) as usize))
            .map(<[u8]>::to_vec))
    };
    match [read(0), read(half)] {
        [Err(error), _] | [_, Err(error)] if is_exhausted(&error) => Err(error),
        [Err(error), Err(_)] => Err(error),
        copies => Ok(copies.map(|copy| copy.ok().flatten())),
    }
}
