//! A file system whose syncs can hang, and in which the creation of files can be forbidden.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate::log::{File, FileSystem, LocalFileSystem, OpenMode};

use crate::wait::wait_until;

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) hangs: Arc<AtomicBool>,
    pub(super) is_protected: Arc<AtomicBool>,
}

struct DiskFile(Box<dyn File>, Disk);

impl FileSystem for Disk {
    fn create_directories(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.create_directories(path)
    }

    fn check_writable(&self, directory: &Path) -> io::Result<()> {
        if directory.ends_with("log") && self.is_protected.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        LocalFileSystem.check_writable(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        LocalFileSystem.list(directory)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if mode == OpenMode::CreateNew && self.is_protected.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Box::new(DiskFile(LocalFileSystem.open(path, mode)?, self.clone())))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        LocalFileSystem.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        LocalFileSystem.lock(path)
    }
}

impl File for DiskFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        wait_until("the disk works again", || !self.1.hangs.load(Ordering::Relaxed));
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }
}
