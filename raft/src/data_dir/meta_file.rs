//! The small files of a data directory.
//!
//! Each consists of two equal halves of whole pages, so that one damaged page loses nothing. A half contains a CRC-32 of
//! its rest and the length of the value (4 bytes each, little-endian), an [encoded](codec) value, and zeros. The file is
//! always replaced as a whole, so that after a crash it is either the old or the new one.

use std::{io, path::Path};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    env::OpenMode,
    error::ServerError,
    log::FileSystem,
    util::{atomic_file, codec, resource_errors::is_exhausted},
};

const PAGE: usize = 4096;

/// Reads the value in the file at `path`. Returns `None` if there is no such file.
pub(crate) fn read<T: DeserializeOwned>(
    files: &dyn FileSystem,
    path: &Path,
) -> Result<Option<T>, ServerError> {
    let directory = || path.parent().unwrap_or(path).to_owned();
    let value = match copies(files, path) {
        Ok([first, second]) => {
            first.or(second).ok_or_else(|| ServerError::Damaged(format!("{} is damaged", path.display())))?
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(ServerError::Directory { path: directory(), source }),
    };
    // The checksum is right, so another release has written these bytes.
    let newer = || {
        format!("a later version of this program has written to {}: run that version", directory().display())
    };
    codec::decode(&value).map(Some).map_err(|_| ServerError::ProgramTooOld(newer()))
}

/// Replaces the file at `path`. The new value is durable when this returns.
pub(crate) fn write(files: &dyn FileSystem, path: &Path, value: &impl Serialize) -> io::Result<()> {
    atomic_file::write(files, path, &contents(&codec::encode(value)))
}

/// Writes the file at `path` again if one of its halves is damaged. Returns whether it was.
pub(crate) fn repair(files: &dyn FileSystem, path: &Path) -> bool {
    let Ok([Some(value), None] | [None, Some(value)]) = copies(files, path) else { return false };
    // If this fails, the intact half is still there.
    let _written = atomic_file::write(files, path, &contents(&value));
    true
}

/// Returns the bytes of a file with this encoded value.
pub(super) fn contents(value: &[u8]) -> Vec<u8> {
    let mut rest = [&u32::try_from(value.len()).unwrap_or(u32::MAX).to_le_bytes(), value].concat();
    rest.resize((rest.len() + 4).next_multiple_of(PAGE) - 4, 0);
    atomic_file::with_checksum(&rest).repeat(2)
}

/// Returns the encoded value in each half that is intact. Fails if neither can be read.
fn copies(files: &dyn FileSystem, path: &Path) -> io::Result<[Option<Vec<u8>>; 2]> {
    let file = files.open(path, OpenMode::Read)?;
    let half = file.size()? / 2;
    let read = |offset| {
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
