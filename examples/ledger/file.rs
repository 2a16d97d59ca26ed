//! A copy-on-write database file that can be copied while the database keeps writing to it.
//!
//! redb cannot freeze its file for a backup. Instead, while a snapshot exists, each block is saved in memory
//! before it is first overwritten. Blocks past the end of the snapshot are not saved.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io,
    ops::Range,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use quorate::state::{DatabaseError, SnapshotFile};
use redb::{StorageBackend, backends::FileBackend};

const BLOCK_BYTES: u64 = 4096;

#[derive(Clone, Debug)]
pub(super) struct CopyOnWriteFile {
    file: Arc<FileBackend>,
    snapshots: Arc<Mutex<Vec<Weak<Snapshot>>>>,
}

struct Snapshot {
    size: u64,
    /// Original contents of modified blocks, keyed by offset.
    saved: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl CopyOnWriteFile {
    pub(super) fn open(path: &Path) -> Result<Self, DatabaseError> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(Self { file: Arc::new(FileBackend::new(file)?), snapshots: Arc::default() })
    }

    /// Returns a point-in-time snapshot of the file.
    pub(super) fn snapshot(&self, name: &str) -> io::Result<SnapshotFile> {
        let snapshot = Arc::new(Snapshot { size: self.file.len()?, saved: Mutex::default() });
        lock(&self.snapshots).push(Arc::downgrade(&snapshot));
        let file = Arc::clone(&self.file);
        Ok(SnapshotFile::new(name, snapshot.size, move |buffer, offset| snapshot.read(&file, buffer, offset)))
    }

    /// Saves the current contents of a byte range in every live snapshot.
    fn save(&self, bytes: &Range<u64>) -> io::Result<()> {
        let mut snapshots = lock(&self.snapshots);
        snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        snapshots.iter().filter_map(Weak::upgrade).try_for_each(|snapshot| snapshot.save(&self.file, bytes))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "sizes are bounded by the block or buffer size")]
impl Snapshot {
    fn save(&self, file: &FileBackend, bytes: &Range<u64>) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        for start in (block_of(bytes.start)..bytes.end.min(self.size)).step_by(BLOCK_BYTES as usize) {
            if let Entry::Vacant(entry) = saved.entry(start) {
                let mut block = vec![0; BLOCK_BYTES.min(self.size - start) as usize];
                file.read(start, &mut block)?;
                entry.insert(block);
            }
        }
        Ok(())
    }

    fn read(&self, file: &FileBackend, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // The lock keeps the database from changing a block that is not saved yet.
        let saved = lock(&self.saved);
        let end = offset + buffer.len() as u64;
        // The file may have been truncated, in which case the missing blocks are in `saved`.
        let in_file = end.min(file.len()?).saturating_sub(offset) as usize;
        file.read(offset, &mut buffer[..in_file])?;
        for (&start, block) in saved.range(block_of(offset)..end) {
            let from = start.max(offset);
            let to = end.min(start + block.len() as u64);
            buffer[(from - offset) as usize..(to - offset) as usize]
                .copy_from_slice(&block[(from - start) as usize..(to - start) as usize]);
        }
        Ok(())
    }
}

impl StorageBackend for CopyOnWriteFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, buffer)
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.save(&(size..u64::MAX))?;
        self.file.set_len(size)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.save(&(offset..offset + bytes.len() as u64))?;
        self.file.write(offset, bytes)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}

const fn block_of(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
