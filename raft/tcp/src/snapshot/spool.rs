//! Buffers an incoming snapshot in memory or in a file.
//!
//! The file is removed when the last reference to the snapshot is dropped. Files left by a crash are removed
//! at the next startup. The file is not fsynced, because the node saves the snapshot to its own storage. Its
//! contents are still verified on read, to detect disk corruption.

use std::{
    io::{self, BufWriter, Read, Write as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use super::prefix::Prefix;
use crate::{
    consensus::{SnapshotData, SnapshotSource},
    env::{file_system, fs::File},
};

const SUFFIX: &str = ".arriving";

/// Creates spools for incoming snapshots.
pub(crate) struct Spools {
    directory: Option<PathBuf>,
    next: AtomicU64,
}

/// The received part of a snapshot.
pub(crate) struct Spool {
    contents: Contents,
    arrived: Prefix,
}

enum Contents {
    Memory { data: Vec<u8>, announced: usize },
    File { file: BufWriter<File>, temp: TempFile },
}

/// A file that is removed when it is dropped.
pub(crate) struct TempFile(PathBuf);

impl Drop for TempFile {
    fn drop(&mut self) {
        // This fails if the file no longer exists, which is fine. After any other error, the next start
        // removes the file.
        let _removed = file_system().remove(&self.0);
    }
}

impl Spools {
    /// Removes any spool files that a previous process left in the directory.
    pub(crate) fn open(directory: Option<PathBuf>) -> io::Result<Self> {
        if let Some(directory) = &directory {
            remove_leftovers(directory)?;
        }
        Ok(Self { directory: directory.map(crate::env::fs::absolute), next: AtomicU64::new(0) })
    }

    /// Creates the storage for a snapshot of `announced` bytes.
    pub(crate) fn spool(&self, announced: u64) -> io::Result<Spool> {
        let contents = if let Some(directory) = &self.directory {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let path = directory.join(format!("{number}{SUFFIX}"));
            Contents::File { file: BufWriter::new(File::create(&path)?), temp: TempFile(path) }
        } else {
            let announced = usize::try_from(announced).map_err(|_| io::ErrorKind::OutOfMemory)?;
            Contents::Memory { data: Vec::new(), announced }
        };
        Ok(Spool { contents, arrived: Prefix::default() })
    }
}

fn remove_leftovers(directory: &Path) -> io::Result<()> {
    let files = file_system();
    for name in files.list(directory)? {
        let path = directory.join(name);
        if path.to_str().is_some_and(|path| path.ends_with(SUFFIX)) {
            files.remove(&path)?;
        }
    }
    Ok(())
}

impl Spool {
    /// Appends a chunk. Memory is allocated as data arrives, not up front for the announced size.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.arrived.push(chunk);
        match &mut self.contents {
            Contents::Memory { data, announced } => {
                if data.capacity() - data.len() < chunk.len() {
                    // Double the capacity, but do not exceed the announced size.
                    let missing = announced.saturating_sub(data.len());
                    data.reserve_exact(missing.min(data.len()).max(chunk.len()));
                }
                data.extend_from_slice(chunk);
                Ok(())
            }
            Contents::File { file, .. } => file.write_all(chunk),
        }
    }

    /// Returns the size and the checksum of the received data.
    pub(crate) fn arrived(&self) -> Prefix {
        self.arrived
    }

    /// Returns the snapshot data. Call this once all of it has been received.
    pub(crate) fn finish(self) -> io::Result<SnapshotData> {
        match self.contents {
            Contents::Memory { data, .. } => Ok(data.into()),
            Contents::File { file, temp } => {
                file.into_inner().map_err(io::IntoInnerError::into_error)?;
                Ok(SnapshotData::from_source(Spooled { temp, whole: self.arrived }))
            }
        }
    }
}

/// A snapshot in a file.
struct Spooled {
    temp: TempFile,
    whole: Prefix,
}

impl SnapshotSource for Spooled {
    fn size(&self) -> u64 {
        self.whole.bytes
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let file = File::open(&self.temp.0)?;
        Ok(Box::new(Checked { file, read: Prefix::default(), whole: self.whole }))
    }
}

/// A file reader that fails at EOF if the contents have changed since they were written.
struct Checked {
    file: File,
    read: Prefix,
    whole: Prefix,
}

impl Read for Checked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.whole.bytes - self.read.bytes;
        let count = Read::by_ref(&mut self.file).take(left).read(buffer)?;
        self.read.push(&buffer[..count]);
        let has_ended = count as u64 == left || (count == 0 && !buffer.is_empty());
        if has_ended && self.read != self.whole {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "an incoming snapshot was corrupted on this node's disk",
            ));
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    struct Directory(PathBuf);

    impl Directory {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("quorate-spool-{}-{name}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Self(path)
        }

        fn files(&self) -> usize {
            fs::read_dir(&self.0).unwrap().count()
        }

        fn spools(&self) -> Spools {
            Spools::open(Some(self.0.clone())).unwrap()
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    fn arrived(spools: &Spools) -> SnapshotData {
        let mut spool = spools.spool(10).unwrap();
        spool.push(b"0123").unwrap();
        spool.push(b"456789").unwrap();
        spool.finish().unwrap()
    }

    #[test]
    fn spooled_snapshot_can_be_read_repeatedly_from_memory_or_a_file() {
        let directory = Directory::new("read");
        for spools in [Spools::open(None).unwrap(), directory.spools()] {
            let data = arrived(&spools);
            assert_eq!(data.size(), 10);
            for _ in 0..2 {
                assert_eq!(&*data.to_bytes().unwrap(), b"0123456789");
            }
        }
    }

    #[test]
    fn spool_file_is_removed_with_last_handle() {
        let directory = Directory::new("removed");
        let spools = directory.spools();
        let data = arrived(&spools);
        let other = data.clone();
        drop(data);
        assert_eq!(directory.files(), 1);
        drop(other);
        drop(spools.spool(10).unwrap());
        assert_eq!(directory.files(), 0);
    }

    #[test]
    fn only_stale_spool_files_are_removed_on_opening() {
        let directory = Directory::new("left");
        std::mem::forget(arrived(&directory.spools()));
        fs::write(directory.0.join("other"), "").unwrap();
        assert_eq!(directory.files(), 2);
        directory.spools();
        assert_eq!(directory.files(), 1);
    }

    #[test]
    fn corrupted_spool_file_fails_to_read() {
        let directory = Directory::new("changed");
        let data = arrived(&directory.spools());
        let path = fs::read_dir(&directory.0).unwrap().next().unwrap().unwrap().path();
        for corrupt in [&b"0123x56789"[..], b"012345678", b""] {
            fs::write(&path, corrupt).unwrap();
            assert!(data.to_bytes().is_err(), "{corrupt:?}");
        }
    }

    #[test]
    fn memory_is_allocated_only_for_received_bytes() {
        let mut spool = Spools::open(None).unwrap().spool(1 << 40).unwrap();
        spool.push(&[0; 100]).unwrap();
        let Contents::Memory { data, .. } = spool.contents else {
            panic!("a spool without a directory must be in memory")
        };
        assert!(data.capacity() <= 200, "{}", data.capacity());
    }
}
