//! A file system wrapper that loses unsynced data when the process is killed. Used by `--lose-unsynced`.
//!
//! A killed process's writes survive in the page cache, so `kill -9` alone cannot reveal a missing fsync.
//! This file system buffers writes in process memory until they are fsynced. To mimic kernel writeback, one
//! page in four is written through immediately, so a kill leaves a mix of old and new pages. Directory
//! operations take effect immediately: a file renamed before it is fsynced has its new name but its old
//! contents after a kill. Fsyncs can be slowed down to widen the window for losing prematurely acknowledged
//! data.
//!
//! The simulator's `quorate_simulator::disk::SimulatedFileSystem` also loses data, but it is entirely in
//! memory and only simulates crashes, so it would not survive a real `kill -9`.

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_log::{File, FileSystem, LocalFileSystem, OpenMode};

/// The granularity of disk writes.
const PAGE_BYTES: usize = 4096;

/// One in this many page writes goes to the real file immediately.
const WRITTEN_THROUGH: u64 = 4;

/// A file system that loses unsynced data when the process is killed. It keeps whole files in memory, so it
/// is only suitable for small logs.
pub struct LossyFileSystem {
    files: Mutex<HashMap<PathBuf, Arc<BufferedFile>>>,
    device: Arc<Device>,
}

/// The state that all files share.
struct Device {
    /// The minimum fsync latency.
    sync_time: Duration,
    /// The period after an fsync during which further fsyncs are ignored. Zero except in the test that
    /// verifies that this fault is detected.
    lie: Duration,
    /// The number of page writes so far.
    pages: AtomicU64,
}

impl LossyFileSystem {
    /// Creates a file system in which each fsync takes at least `sync_time`.
    #[must_use]
    pub fn new(sync_time: Duration) -> Self {
        Self::with(Device { sync_time, lie: Duration::ZERO, pages: AtomicU64::new(0) })
    }

    /// Creates a faulty file system that ignores an fsync if the file was fsynced less than `lie` ago.
    #[must_use]
    pub fn lying(lie: Duration) -> Self {
        Self::with(Device { sync_time: Duration::ZERO, lie, pages: AtomicU64::new(0) })
    }

    fn with(device: Device) -> Self {
        Self { files: Mutex::default(), device: Arc::new(device) }
    }
}

/// A file's in-memory contents and its backing file on disk.
struct BufferedFile {
    on_disk: Box<dyn File>,
    content: Mutex<Content>,
    device: Arc<Device>,
}

struct Content {
    bytes: Vec<u8>,
    /// The time of the last effective fsync.
    synced: Option<Instant>,
    /// The indices of the dirty pages.
    unsynced: Vec<usize>,
}

impl FileSystem for LossyFileSystem {
    fn absolute(&self, path: &Path) -> PathBuf {
        LocalFileSystem.absolute(path)
    }

    fn create_directories(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.create_directories(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        LocalFileSystem.list(directory)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut files = self.files.lock();
        let held = match files.get(path) {
            Some(_) if mode == OpenMode::CreateNew => return Err(io::ErrorKind::AlreadyExists.into()),
            Some(held) => Arc::clone(held),
            None => {
                // A reader and a writer share the same file, so it must be open for both.
                let mode = if mode == OpenMode::Read { OpenMode::ReadWrite } else { mode };
                let held =
                    Arc::new(BufferedFile::new(LocalFileSystem.open(path, mode)?, Arc::clone(&self.device))?);
                files.insert(path.to_owned(), Arc::clone(&held));
                held
            }
        };
        Ok(Box::new(Handle(held)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        // Close the cached handle first: not every Windows file system can replace an open file.
        files.remove(to);
        LocalFileSystem.rename(from, to)?;
        if let Some(held) = files.remove(from) {
            files.insert(to.to_owned(), held);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.lock().remove(path);
        LocalFileSystem.remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        LocalFileSystem.lock(path)
    }
}

impl BufferedFile {
    fn new(on_disk: Box<dyn File>, device: Arc<Device>) -> io::Result<Self> {
        let mut bytes = vec![0; usize::try_from(on_disk.size()?).map_err(io::Error::other)?];
        on_disk.read_exact_at(&mut bytes, 0)?;
        Ok(Self {
            on_disk,
            content: Mutex::new(Content { bytes, synced: None, unsynced: Vec::new() }),
            device,
        })
    }

    fn write_page(&self, content: &Content, page: usize) -> io::Result<()> {
        let start = page * PAGE_BYTES;
        let end = (start + PAGE_BYTES).min(content.bytes.len());
        self.on_disk.write_all_at(&content.bytes[start..end], start as u64)
    }

    /// Writes the dirty pages in reverse order, so that a kill can leave the end of a frame on disk with a
    /// gap before it.
    fn write_unsynced(&self) -> io::Result<()> {
        thread::sleep(self.device.sync_time);
        let mut content = self.content.lock();
        if content.synced.is_some_and(|synced| synced.elapsed() < self.device.lie) {
            return Ok(());
        }
        content.synced = Some(Instant::now());
        self.on_disk.set_size(content.bytes.len() as u64)?;
        let mut pages = std::mem::take(&mut content.unsynced);
        pages.sort_unstable();
        pages.dedup();
        pages.into_iter().rev().try_for_each(|page| self.write_page(&content, page))
    }
}

/// An open file.
struct Handle(Arc<BufferedFile>);

impl File for Handle {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = self.0.content.lock();
        let start = usize::try_from(offset).map_err(io::Error::other)?.min(content.bytes.len());
        let rest = &content.bytes[start..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start.checked_add(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        let mut content = self.0.content.lock();
        if content.bytes.len() < end {
            content.bytes.resize(end, 0);
        }
        content.bytes[start..end].copy_from_slice(bytes);
        for page in start / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
            if self.0.device.pages.fetch_add(1, Ordering::Relaxed).is_multiple_of(WRITTEN_THROUGH) {
                self.0.write_page(&content, page)?;
            }
            content.unsynced.push(page);
        }
        Ok(bytes.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.write_unsynced()?;
        self.0.on_disk.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.write_unsynced()?;
        self.0.on_disk.sync_all()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.content.lock().bytes.len() as u64)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        let mut content = self.0.content.lock();
        let size = usize::try_from(size).map_err(io::Error::other)?;
        content.bytes.resize(size, 0);
        content.unsynced.retain(|page| page * PAGE_BYTES < size);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "file";

    /// Returns a separate directory for a test.
    fn directory(test: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("quorate-unsynced-{}-{test}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    fn read_all(files: &LossyFileSystem, path: &Path) -> Vec<u8> {
        let file = files.open(path, OpenMode::Read).unwrap();
        let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), bytes.len());
        bytes
    }

    #[test]
    fn synced_data_is_on_disk_and_unsynced_data_only_in_part() {
        let path = directory("pages").join(FILE);
        let files = LossyFileSystem::new(Duration::ZERO);
        let file = files.open(&path, OpenMode::CreateNew).unwrap();
        let old = vec![1; 8 * PAGE_BYTES];
        assert_eq!(file.write_at(&old, 0).unwrap(), old.len());
        file.sync_data().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), old);

        let new = vec![2; 9 * PAGE_BYTES];
        assert_eq!(file.write_at(&new, 0).unwrap(), new.len());
        drop(file);
        assert_eq!(read_all(&files, &path), new, "the process sees its own writes");
        let after_a_kill = std::fs::read(&path).unwrap();
        let pages: Vec<&[u8]> = after_a_kill.chunks(PAGE_BYTES).collect();
        assert!(pages.iter().all(|page| page.iter().all(|byte| *byte == page[0])), "pages are not torn");
        let new_count = pages.iter().filter(|page| page[0] == 2).count();
        assert!((1..=3).contains(&new_count), "{new_count}");

        files.open(&path, OpenMode::ReadWrite).unwrap().sync_all().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), new);
    }

    #[test]
    fn rename_does_not_persist_unsynced_contents() {
        let directory = directory("names");
        let (first, second) = (directory.join(FILE), directory.join("second"));
        let files = LossyFileSystem::new(Duration::ZERO);
        let file = files.open(&first, OpenMode::CreateNew).unwrap();
        // Only one of the four pages is written through.
        for page in 0..4 {
            file.write_at(&[3; PAGE_BYTES], page * PAGE_BYTES as u64).unwrap();
        }
        files.rename(&first, &second).unwrap();
        assert_eq!(std::fs::read(&second).unwrap().len(), PAGE_BYTES);
        assert_eq!(read_all(&files, &second).len(), 4 * PAGE_BYTES);
        assert!(files.open(&first, OpenMode::Read).is_err());
        assert!(files.open(&second, OpenMode::CreateNew).is_err());
    }

    #[test]
    fn file_size_reaches_the_disk_only_on_sync() {
        let path = directory("sizes").join(FILE);
        let files = LossyFileSystem::new(Duration::ZERO);
        let file = files.open(&path, OpenMode::CreateNew).unwrap();
        file.set_size(100).unwrap();
        assert_eq!((file.size().unwrap(), std::fs::metadata(&path).unwrap().len()), (100, 0));
        file.sync_data().unwrap();
        file.write_at(&[4; 50], 80).unwrap();
        file.set_size(90).unwrap();
        file.sync_data().unwrap();
        let expected: Vec<u8> = [vec![0; 80], vec![4; 10]].concat();
        assert_eq!(std::fs::read(&path).unwrap(), expected);
    }
}
