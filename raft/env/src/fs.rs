//! Files outside the log, such as secrets and backups, like [`std::fs`]. They are in the process's default
//! [file system](super::file_system()).
//!
//! All functions fail with the error of the operating system.

#[cfg(unix)]
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::{
    fs,
    io::{self, Read, Write},
    ops::Deref,
    path::{Path, PathBuf},
};

#[cfg(unix)]
use crate::unix::{OsFile, inode_of, open_writable};
use crate::{File as _, OpenMode, file_system, simulated};

/// An open file that is read or written in order.
pub struct File<F = Box<dyn super::File>> {
    file: F,
    position: u64,
    _lock: Option<Box<dyn Send + Sync>>,
}

impl<F> File<F> {
    /// Reads or writes an open file from `position` on.
    pub(super) const fn at(file: F, position: u64) -> Self {
        Self { file, position, _lock: None }
    }
}

impl File {
    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        file_system().open(path, OpenMode::Read).map(|file| Self::at(file, 0))
    }

    /// Creates an empty file, which replaces an existing one.
    pub fn create(path: &Path) -> io::Result<Self> {
        let files = file_system();
        match files.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => files.open(path, OpenMode::CreateNew).map(|file| Self::at(file, 0)),
        }
    }

    /// Creates an empty file, and locks it while it is open. Returns `None` if another process has locked it.
    /// Replaces an existing regular file, and rejects a symlink.
    #[cfg(unix)]
    pub fn create_locked(path: &Path) -> io::Result<Option<Self>> {
        let Some(env) = simulated() else {
            return Ok(create_locked(path)?.map(|file| Self::at(Box::new(OsFile::new(file)), 0)));
        };
        let files = env.file_system();
        let lock = match files.lock(path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            lock => lock?,
        };
        let file = files.open(path, OpenMode::ReadWrite)?;
        file.set_size(0)?;
        Ok(Some(Self { file, position: 0, _lock: Some(lock) }))
    }

    /// Deletes the contents, so that the next write begins the file again.
    pub fn truncate(&mut self) -> io::Result<()> {
        self.position = 0;
        self.file.set_size(0)
    }

    /// Makes the contents and the attributes durable.
    pub fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

#[cfg(unix)]
fn create_locked(path: &Path) -> io::Result<Option<fs::File>> {
    loop {
        let (file, is_new) = match open_writable(path, fs::File::options().create_new(true)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                (open_writable(path, fs::File::options().create(true).truncate(false))?, false)
            }
            created => (created?, true),
        };
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Ok(None),
            Err(fs::TryLockError::Error(error)) => return Err(error),
        }
        // Another process may have renamed or removed the file after this one opened it. In that case, open
        // a new one.
        let opened = inode_of(&file.metadata()?);
        if !fs::symlink_metadata(path).is_ok_and(|named| inode_of(&named) == opened) {
            continue;
        }
        if is_new {
            return Ok(Some(file));
        }
        // An existing file may be a hard link, or belong to another user, so it is never reused. Holding its
        // lock proves that no other process is still writing it.
        fs::remove_file(path)?;
    }
}

impl<F: Deref<Target: super::File>> Read for File<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl<F: Deref<Target: super::File>> Write for File<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write_at(bytes, self.position)?;
        self.position += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens a file for reading. In production, this may also be a pipe or a device.
pub fn open_stream(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    Ok(if simulated().is_some() { Box::new(File::open(path)?) } else { Box::new(fs::File::open(path)?) })
}

/// Opens a pipe, a device or a descriptor such as `/dev/fd/3` for writing. Returns `None` if `path` leads to
/// another file, or to nothing.
#[cfg(unix)]
pub fn open_special(path: &Path) -> io::Result<Option<Box<dyn Write>>> {
    let is_descriptor = |link: PathBuf| {
        link.parent().and_then(|it| fs::canonicalize(it).ok()).is_some_and(|it| it.starts_with("/proc"))
    };
    match simulated().is_none().then(|| fs::metadata(path)) {
        Some(Ok(metadata)) if !metadata.is_file() || follow_links(path).any(is_descriptor) => {
            // With this flag, a write to a device returns when its data are durable. It has no effect on a
            // pipe.
            let flags = rustix::fs::OFlags::SYNC.bits().cast_signed();
            Ok(Some(Box::new(fs::File::options().write(true).truncate(true).custom_flags(flags).open(path)?)))
        }
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(None),
    }
}

/// Returns `path` and the paths to which it leads as a symbolic link, even if nothing is there. Like Linux,
/// this follows 40 links.
pub fn follow_links(path: &Path) -> impl Iterator<Item = PathBuf> {
    let follow = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    let paths = std::iter::successors(Some(path.to_owned()), follow);
    paths.take(if simulated().is_some() { 1 } else { 41 })
}

/// Returns the contents of a file. In production, this may also be a pipe.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    open_stream(path)?.read_to_end(&mut contents)?;
    Ok(contents)
}

/// Returns a path that can be kept, because it does not depend on the working directory.
pub fn absolute(path: impl AsRef<Path>) -> PathBuf {
    file_system().absolute(path.as_ref())
}

/// Returns the absolute path of an existing file or directory.
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    match simulated() {
        Some(_) => Ok(Path::new("/").join(path)),
        None => fs::canonicalize(path),
    }
}

/// Returns whether `path` leads to a file that can be read again, unlike a pipe or a terminal.
pub fn is_regular_file(path: &Path) -> bool {
    simulated().is_some() || fs::metadata(path).is_ok_and(|metadata| metadata.is_file())
}

/// Returns whether the group of the file, or all users, may read it.
#[cfg(unix)]
pub fn can_others_read(path: &Path) -> io::Result<bool> {
    Ok(simulated().is_none() && fs::metadata(path)?.permissions().mode() & 0o044 != 0)
}
