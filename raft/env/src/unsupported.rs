//! The files of a system other than Unix. Nobody has checked when they are durable, so they are refused.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{File, FileSystem, LocalFileSystem, OpenMode};

fn reject<T>() -> io::Result<T> {
    let advice =
        "durable files need a Unix system: keep the log in memory, or supply a `FileSystem` of your own";
    Err(io::Error::new(io::ErrorKind::Unsupported, advice))
}

impl FileSystem for LocalFileSystem {
    fn create_directories(&self, _: &Path) -> io::Result<()> {
        reject()
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        reject()
    }

    fn open(&self, _: &Path, _: OpenMode) -> io::Result<Box<dyn File>> {
        reject()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        reject()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        reject()
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        reject()
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        reject()
    }
}
