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

use crate::platform;

/// The file and directory operations that the log needs.
///
/// Creating, renaming or removing a file is durable only after [`sync_directory`](Self::sync_directory) on
/// its directory. File contents are durable only after [`File::sync_data`] or [`File::sync_all`]. Until then,
/// a crash may undo any of these changes, in any order.
pub trait FileSystem: Send + Sync + 'static {
    /// Creates a directory and its missing parents.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn create_directories(&self, path: &Path) -> io::Result<()>;

    /// Makes `path` absolute, so that it stays valid if the working directory changes. The default
    /// implementation returns `path` unchanged.
    fn absolute(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Revokes other users' access to an existing directory. The default implementation does nothing.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn make_private(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Checks that this process may create files in a directory, without changing it. The default
    /// implementation always succeeds.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::PermissionDenied`] or [`io::ErrorKind::ReadOnlyFilesystem`] if the directory
    /// is not writable, or any other I/O error.
    fn check_writable(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns the file names (not full paths) in a directory, in arbitrary order. Omits `lost+found`, which
    /// `mkfs` creates in the root of a volume, and which belongs to the file system.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// Opens or creates a file, depending on `mode`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::AlreadyExists`] or [`io::ErrorKind::NotFound`], depending on `mode`, or any
    /// other I/O error.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;

    /// Renames a file within its directory. An existing file with the new name is replaced.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and its contents. The root of a volume is only emptied. The default implementation
    /// removes all files, and leaves the empty directories.
    ///
    /// # Errors
    /// Returns the underlying I/O error. Some files may already have been removed.
    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.clear_directory(path)
    }

    /// Removes everything that [`list`](Self::list) finds in a directory, but not the directory itself.
    ///
    /// # Errors
    /// Returns the underlying I/O error. Some files may already have been removed.
    fn clear_directory(&self, path: &Path) -> io::Result<()> {
        for name in self.list(path)? {
            let child = path.join(name);
            match self.remove(&child) {
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => self.remove_directory(&child)?,
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Makes the creation, renaming and removal of files in a directory durable.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Locks an existing directory. The lock is released when the returned guard is dropped or the process
    /// exits. Deleting files in the directory must not release it. May create a file named `lock` there.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::WouldBlock`] if another process holds the lock, or any other I/O error.
    fn lock(&self, directory: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// Returns the free space on the disk that contains `directory`, in bytes. The default implementation
    /// reports unlimited space.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::Unsupported`] if the file system does not report free space, or any other I/O
    /// error.
    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// Returns the total size of the files in `directory`, in bytes. The default implementation returns 0,
    /// which suits file systems whose usage is not monitored.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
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

/// An open file. Reads and writes take an explicit offset, so multiple threads can use the file concurrently.
pub trait File: Send + Sync {
    /// Reads into `buffer` from `offset` and returns the number of bytes read. A short read can occur at the
    /// end of the file or after an interruption.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes `bytes` at `offset` and returns the number of bytes written. Short writes are possible.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Reads exactly enough bytes to fill `buffer`, starting at `offset`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::UnexpectedEof`] if the file is too short, or any other I/O error.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        super::fs::File::at(self, offset).read_exact(buffer)
    }

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Returns the underlying I/O error. After an error, the contents of this byte range are undefined.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        super::fs::File::at(self, offset).write_all(bytes)
    }

    /// Makes the file's contents and size durable, like `fdatasync`.
    ///
    /// # Errors
    /// Returns the underlying I/O error. After an error, any byte written since the last successful call may
    /// be lost, even if a later call succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the file's contents and metadata durable, like `fsync`.
    ///
    /// # Errors
    /// Returns the same errors as [`sync_data`](Self::sync_data).
    fn sync_all(&self) -> io::Result<()>;

    /// Returns the size in bytes.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Hints that `length` bytes at `offset` should be evicted from the cache, so that the next read goes to
    /// the disk. The default implementation does nothing.
    fn evict(&self, _offset: u64, _length: u64) {}

    /// Returns whether `path` definitely no longer refers to this file, because the file or an ancestor
    /// directory was deleted, moved or replaced. Writes to such a file succeed but are lost on restart. The
    /// default implementation returns `false`.
    fn is_gone_from(&self, _path: &Path) -> bool {
        false
    }
}

/// Fsyncs all ancestors of a directory, so that the directory itself is durable. On failure, returns the
/// ancestor that could not be fsynced.
///
/// This is also necessary if the directory already existed. An earlier process may have created it, and
/// crashed before it was durable.
pub fn sync_directories_above(files: &dyn FileSystem, directory: &Path) -> Result<(), (PathBuf, io::Error)> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    for above in directory.ancestors().skip(1) {
        let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        match files.sync_directory(above) {
            // Stop at a directory that this process may not read, or that is on a read-only file system,
            // because the process cannot have created anything there. For example, the data volume may be
            // mounted inside a read-only file system, which may not even support fsync.
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) => {
                break;
            }
            // On Windows, any application can hold a directory open and deny write access to others.
            Err(error) if platform::is_sharing_violation(&error) => {}
            synced => synced.map_err(|error| (above.to_owned(), error))?,
        }
    }
    Ok(())
}

/// Returns whether the process or the whole system has run out of file descriptors.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| platform::OUT_OF_DESCRIPTORS.contains(&code))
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
