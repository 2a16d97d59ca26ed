//! The small files of a data directory.
//!
//! Each contains a CRC-32 of the rest of the file (4 bytes, little-endian), and then an [encoded](codec) value. It is
//! always replaced as a whole, so that after a crash it is either the old or the new one.

use std::{io, path::Path};

use serde::{Serialize, de::DeserializeOwned};

use crate::{error::ServerError, metadata::codec, storage::FileSystem, util::atomic_file};

/// Reads the value in the file at `path`. Returns `None` if there is no such file.
pub(crate) fn read<T: DeserializeOwned>(
    files: &dyn FileSystem,
    path: &Path,
) -> Result<Option<T>, ServerError> {
    let directory = || path.parent().unwrap_or(path).to_owned();
    let bytes = match atomic_file::read(files, path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(ServerError::Directory { path: directory(), source }),
    };
    let value = atomic_file::check(&bytes).ok_or_else(|| ServerError::Damaged(path.to_owned()))?;
    // The checksum is right, so another release has written these bytes.
    codec::decode(value).map(Some).map_err(|_| ServerError::Newer(directory()))
}

/// Replaces the file at `path`. The new value is durable when this returns.
pub(crate) fn write(files: &dyn FileSystem, path: &Path, value: &impl Serialize) -> io::Result<()> {
    atomic_file::write(files, path, &atomic_file::with_checksum(&codec::encode(value)))
}

/// Returns whether the file at `path` has the right checksum, or does not exist.
pub(crate) fn is_intact(files: &dyn FileSystem, path: &Path) -> bool {
    match atomic_file::read(files, path) {
        Ok(bytes) => atomic_file::check(&bytes).is_some(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}
