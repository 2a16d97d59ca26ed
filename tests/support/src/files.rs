//! Helpers that read, copy and corrupt server files.

use std::{
    collections::BTreeMap,
    io::Write as _,
    path::{Path, PathBuf},
};

use quorate_simulated_os::os::{file_system, fs};

pub fn exists(path: &Path) -> bool {
    file_system().list(path).is_ok() || fs::File::open(path).is_ok()
}

/// Returns all files below a directory, with their contents.
pub fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match file_system().list(directory) {
        Ok(names) => names.iter().flat_map(|name| contents(&directory.join(name))).collect(),
        Err(_) => [(directory.to_owned(), fs::read(directory).unwrap())].into(),
    }
}

pub fn write(path: &Path, bytes: &[u8]) {
    fs::File::create(path).unwrap().write_all(bytes).unwrap();
}

/// Copies a directory with all its files.
pub fn copy(from: &Path, to: &Path) {
    file_system().create_directories(to).unwrap();
    for name in file_system().list(from).unwrap() {
        let (from, to) = (from.join(&name), to.join(&name));
        if file_system().list(&from).is_ok() {
            copy(&from, &to);
        } else {
            write(&to, &fs::read(&from).unwrap());
        }
    }
}

/// Changes the bytes of a file.
pub fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    write(path, &bytes);
}

/// Returns the first segment of a server's log that contains `word`, and the offset of the word.
pub fn find_in_log(directory: &Path, word: &str) -> (PathBuf, usize) {
    let files = contents(&directory.join("log")).into_iter();
    let mut segments =
        files.filter(|(path, _)| path.file_name().unwrap().to_string_lossy().starts_with("segment-"));
    let find = |bytes: &[u8]| bytes.windows(word.len()).position(|bytes| bytes == word.as_bytes());
    segments.find_map(|(path, bytes)| find(&bytes).map(|at| (path, at))).unwrap()
}

/// Flips a bit in the entry that contains `word`.
pub fn corrupt_entry(directory: &Path, word: &str) {
    let (segment, at) = find_in_log(directory, word);
    edit(&segment, |bytes| bytes[at] ^= 1);
}
