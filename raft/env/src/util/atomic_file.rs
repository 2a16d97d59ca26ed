//! Atomic replacement of small files: a crash leaves either the old or the new version.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{FileSystem, OpenMode};

/// Replaces the file at `path` with `contents`. The new version is durable when this returns.
///
/// The contents are first written to a temporary file with a `.new` suffix, which a crash may leave behind.
pub fn write(files: &dyn FileSystem, path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = PathBuf::from(new);
    match files.remove(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = files.open(&new, OpenMode::CreateNew)?;
    file.write_all_at(contents, 0)?;
    file.sync_all()?;
    drop(file);
    files.rename(&new, path)?;
    // The rename is not durable until the directory is fsynced.
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    files.sync_directory(directory.unwrap_or(Path::new(".")))
}

/// Returns `contents` prefixed with a CRC-32 (4 bytes, little-endian).
pub fn with_checksum(contents: &[u8]) -> Vec<u8> {
    [&crc32fast::hash(contents).to_le_bytes()[..], contents].concat()
}

/// Verifies and strips the checksum prefix. Returns `None` if the data is corrupt.
pub fn check(bytes: &[u8]) -> Option<&[u8]> {
    let (checksum, contents) = bytes.split_first_chunk()?;
    (u32::from_le_bytes(*checksum) == crc32fast::hash(contents)).then_some(contents)
}

/// Reads the file at `path`.
pub fn read(files: &dyn FileSystem, path: &Path) -> io::Result<Vec<u8>> {
    let file = files.open(path, OpenMode::Read)?;
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut contents = vec![0; size];
    file.read_exact_at(&mut contents, 0)?;
    Ok(contents)
}
