//! Access to files outside the log, such as secrets and backups. Mirrors [`std::fs`], but uses the process's
//! default [file system](super::file_system()).

use std::{
    fs,
    io::{self, Read, Write},
    ops::Deref,
    path::{Path, PathBuf},
};

use crate::{
    OpenMode, file_system,
    local_file_system::{OsFile, open_writable},
    platform, simulated,
};

/// An open file that is read or written sequentially.
pub struct File<F = Box<dyn super::File>> {
    file: F,
    position: u64,
    _lock: Option<Box<dyn Send + Sync>>,
}

impl<F> File<F> {
    /// Wraps an open file, starting at `position`.
    pub(super) const fn at(file: F, position: u64) -> Self {
        Self { file, position, _lock: None }
    }
}

impl File {
    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        file_system().open(path, OpenMode::Read).map(|file| Self::at(file, 0))
    }

    /// Creates an empty file, replacing any existing one.
    pub fn create(path: &Path) -> io::Result<Self> {
        let files = file_system();
        match files.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => files.open(path, OpenMode::CreateNew).map(|file| Self::at(file, 0)),
        }
    }

    /// Creates an empty file, and locks it while it is open. Returns `None` if another process has locked it.
    /// Replaces an existing regular file, and rejects a symlink.
    pub fn create_locked(path: &Path) -> io::Result<Option<Self>> {
        let Some(env) = simulated() else {
            return Ok(create_locked(path)?.map(|file| Self::at(Box::new(OsFile::new(file)), 0)));
        };
        let files = env.file_system();
        let file = match files.open(path, OpenMode::CreateNew) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                files.open(path, OpenMode::ReadWrite)?
            }
            file => file?,
        };
        // A simulated file system can lock a file like a directory.
        let lock = match files.lock(path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            lock => lock?,
        };
        file.set_size(0)?;
        Ok(Some(Self { file, position: 0, _lock: Some(lock) }))
    }

    /// Truncates the file to zero length and rewinds it.
    pub fn truncate(&mut self) -> io::Result<()> {
        self.position = 0;
        self.file.set_size(0)
    }

    /// Makes the file's data and metadata durable.
    pub fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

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
        let opened = platform::file_id(&file)?;
        if path.is_symlink() || platform::file_id_at(path).ok() != Some(opened) {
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
        let count = super::File::read_at(&*self.file, buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl<F: Deref<Target: super::File>> Write for File<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = super::File::write_at(&*self.file, bytes, self.position)?;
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

/// Opens a pipe, a device or a file descriptor such as `/dev/fd/3` for writing. Returns `None` if `path` is a
/// regular file or does not exist. Fails for the descriptor of a regular file that is not empty, because writing would
/// destroy its contents.
pub fn open_special(path: &Path) -> io::Result<Option<Box<dyn Write>>> {
    if simulated().is_some() {
        return Ok(None);
    }
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    if metadata.is_file() && !follow_links(path).any(|link| platform::is_descriptor_path(&link)) {
        return Ok(None);
    }
    if metadata.is_file() && metadata.len() > 0 {
        let message = "it refers to a file that is not empty; pass the file's name to replace it atomically";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    let file = platform::open_write_through(path, fs::File::options().write(true))?;
    Ok(Some(Box::new(file)))
}

/// Returns `path`, followed by each target in its chain of symlinks. The last target need not exist. Follows at
/// most 40 links, like Linux.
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

/// Makes `path` absolute, so that it stays valid if the working directory changes.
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

/// Returns whether `path` is a regular file, which can be reread, unlike a pipe or a terminal.
pub fn is_regular_file(path: &Path) -> bool {
    simulated().is_some() || fs::metadata(path).is_ok_and(|metadata| metadata.is_file())
}

/// Returns whether the file is group-readable or world-readable. Always `false` on Windows.
pub fn can_others_read(path: &Path) -> io::Result<bool> {
    Ok(simulated().is_none() && platform::can_others_read(&fs::metadata(path)?))
}
