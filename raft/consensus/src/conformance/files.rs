//! Simulates a killed process by copying the files of an open storage.

#![allow(clippy::disallowed_methods, reason = "the storage under test uses the real file system")]

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use super::comparison::{Difference, Finding};

/// How often to attempt a copy while the storage's background threads change its files.
const MAX_ATTEMPTS: usize = 100;

/// Creates `directory`, which must not exist, because `kill` deletes its contents.
pub(super) fn create(directory: &Path) -> Finding {
    fs::create_dir(directory).map_err(|error| Difference::not_checked(directory, &error))
}

/// Closes `storage`, and resets its `directory` to the contents that it had just before.
pub(super) fn kill<W>(storage: W, directory: &Path) -> Finding {
    let failed = |error| Difference::not_checked(directory, &error);
    let copy = directory.with_extension("copy");
    copy_consistently(directory, &copy).map_err(failed)?;
    drop(storage);
    fs::remove_dir_all(directory).map_err(failed)?;
    fs::rename(&copy, directory).map_err(failed)
}

fn copy_consistently(from: &Path, to: &Path) -> io::Result<()> {
    for _ in 0..MAX_ATTEMPTS {
        fs::create_dir(to)?;
        match try_copy(from, to) {
            Ok(true) => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(false) | Err(_) => fs::remove_dir_all(to)?,
        }
    }
    Err(io::Error::other("its files keep changing"))
}

/// Copies the contents of a directory. Returns whether they stayed unchanged in the meantime.
fn try_copy(from: &Path, to: &Path) -> io::Result<bool> {
    let before = list(from, Path::new(""))?;
    for item in &before {
        if item.is_directory {
            fs::create_dir(to.join(&item.path))?;
        } else {
            fs::copy(from.join(&item.path), to.join(&item.path))?;
        }
    }
    Ok(list(from, Path::new(""))? == before)
}

/// A file or directory, with the metadata that reveals a change.
#[derive(PartialEq)]
struct Item {
    path: PathBuf,
    is_directory: bool,
    size: u64,
    modified: SystemTime,
}

/// Lists `directory` recursively, parents first. All paths are relative to `root`.
fn list(root: &Path, directory: &Path) -> io::Result<Vec<Item>> {
    let mut items = Vec::new();
    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let path = directory.join(entry.file_name());
        let metadata = entry.metadata()?;
        let is_directory = metadata.is_dir();
        items.push(Item {
            path: path.clone(),
            is_directory,
            size: metadata.len(),
            modified: metadata.modified()?,
        });
        if is_directory {
            items.extend(list(root, &path)?);
        }
    }
    Ok(items)
}
