//! A file system that can deny file creation.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use quorate::log::{File, FileSystem, OpenMode};
use quorate_simulator::os::file_system;

#[derive(Default)]
pub(super) struct Disk {
    pub(super) is_protected: AtomicBool,
}

impl FileSystem for Disk {
    fn create_directories(&self, path: &Path) -> io::Result<()> {
        file_system().create_directories(path)
    }

    fn check_writable(&self, directory: &Path) -> io::Result<()> {
        if directory.ends_with("log") && self.is_protected.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        file_system().check_writable(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        file_system().list(directory)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if mode == OpenMode::CreateNew && self.is_protected.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        file_system().open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        file_system().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        file_system().remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        file_system().sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        file_system().lock(path)
    }
}
