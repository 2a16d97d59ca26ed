//! The interface through which the log accesses files. Production uses the local file system, and simulations
//! use one that can crash.
//!
//! The interface contains only what the log needs, and documents what each call guarantees after a crash. A
//! simulated file system may lose anything that these guarantees do not cover.

use std::{
    fmt,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
};

/// The operations on files and directories that the log needs.
///
/// The creation, renaming and removal of a file become durable with [`sync_directory`](Self::sync_directory)
/// on its directory. The contents of a file become durable with [`File::sync_data`] or [`File::sync_all`].
/// Before that, a crash may undo any of these changes, in any order.
pub trait FileSystem: Send + Sync + 'static {
    /// Creates a directory and its missing parents.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn create_directories(&self, path: &Path) -> io::Result<()>;

    /// Returns a path that means what `path` means now, even after the process has changed its working
    /// directory. The default implementation returns `path`.
    fn absolute(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Takes away the access of other users to an existing directory. The default implementation does
    /// nothing.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn make_private(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Checks that this process may create files in a directory, without changing it. The default
    /// implementation always succeeds.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::PermissionDenied`] or [`io::ErrorKind::ReadOnlyFilesystem`] if it may not, or
    /// another error of the operating system.
    fn check_writable(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns the names of the files in a directory, without the directory, in any order.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// Opens a file for reading and writing, or creates an empty one.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::AlreadyExists`] or [`io::ErrorKind::NotFound`], depending on `mode`, or
    /// another error of the operating system.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;

    /// Renames a file within its directory. An existing file with the new name is replaced.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and its contents. The default implementation supports directories that contain
    /// only files. It removes these, and keeps the empty directory.
    ///
    /// # Errors
    /// Returns the operating system's error. Some of the files may have been removed already.
    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.list(path)?.iter().try_for_each(|name| self.remove(&path.join(name)))
    }

    /// Makes the creation, renaming and removal of files in a directory durable.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Locks the file at `path`, and creates it if it does not exist. The lock is released when the returned
    /// value is dropped, or when the process ends.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::WouldBlock`] if another process holds the lock, or another error of the
    /// operating system.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// Returns the free space on the disk that contains `directory`, in bytes. The default implementation
    /// reports unlimited space.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::Unsupported`] if the file system does not tell, or the error of the operating
    /// system.
    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// Returns the total size of the files in `directory`, in bytes. The default implementation returns 0,
    /// for file systems whose size nobody monitors.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn used_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(0)
    }
}

/// How [`FileSystem::open`] opens a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates a file, which must not exist yet.
    CreateNew,
}

/// An open file. Reads and writes name their offset, so that several threads can use the file at the same
/// time.
pub trait File: Send + Sync {
    /// Reads into `buffer`, beginning at `offset`, and returns the number of bytes read. It can be less than
    /// the size of `buffer`, at the end of the file or after an interruption.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes `bytes` at `offset`, and returns the number of bytes written, which can be less than all.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Reads exactly as many bytes as `buffer` has, beginning at `offset`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::UnexpectedEof`] if the file is too short, or another error of the operating
    /// system.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        super::fs::File::at(self, offset).read_exact(buffer)
    }

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Returns the operating system's error. After that, the contents of this part of the file are undefined.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        super::fs::File::at(self, offset).write_all(bytes)
    }

    /// Makes the contents durable, and the size if it has changed.
    ///
    /// # Errors
    /// Returns the operating system's error. After an error, any byte written since the last successful call
    /// may be lost, even if a later call succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the contents and the attributes durable.
    ///
    /// # Errors
    /// Returns the same errors as [`sync_data`](Self::sync_data).
    fn sync_all(&self) -> io::Result<()>;

    /// Returns the size in bytes.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn size(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Asks that the next read of `length` bytes at `offset` goes to the disk, and not to a cache. By
    /// default, this does nothing.
    fn evict(&self, _offset: u64, _length: u64) {}

    /// Returns whether `path` certainly no longer names this file, because the file or a directory above it
    /// was deleted, moved or replaced. Writes to such a file succeed, but a restart does not find them. The
    /// default implementation returns `false`.
    fn is_gone_from(&self, _path: &Path) -> bool {
        false
    }
}

/// Flushes all parents of a directory, so that the directory itself is durable. If this fails, returns the
/// parent that could not be flushed.
///
/// This is also necessary if the directory already existed. An earlier process may have created it, and
/// crashed before it was durable.
pub fn sync_directories_above(files: &dyn FileSystem, directory: &Path) -> Result<(), (PathBuf, io::Error)> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    for above in directory.ancestors().skip(1) {
        let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        match files.sync_directory(above) {
            // If this process has no permission to read a directory, it cannot have created anything in it.
            // Or the directory is a volume, which is mounted in a read-only file system. Some of those do not
            // support syncs.
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) => {
                break;
            }
            synced => synced.map_err(|error| (above.to_owned(), error))?,
        }
    }
    Ok(())
}

/// Returns whether the process or the whole system has run out of file descriptors.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| crate::platform::OUT_OF_DESCRIPTORS.contains(&code))
}

/// The operating system's file system.
///
/// On Unix, new files get mode 600 and new directories mode 700. On Windows, both inherit the access control
/// list of their parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LocalFileSystem;

impl fmt::Debug for dyn FileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileSystem")
    }
}
