//! The [`FileSystem`] implementation for real files.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{File, FileSystem, LocalFileSystem, OpenMode, is_out_of_descriptors, platform};

/// Locked directories, kept open so that they can be fsynced even if file descriptors run out. The log can wait
/// for a free file descriptor before it creates a file, but not between a directory change and its fsync.
static LOCKED_DIRECTORIES: Mutex<BTreeMap<PathBuf, Weak<fs::File>>> = Mutex::new(BTreeMap::new());

/// Maximum number of attempts to acquire a file lock.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl FileSystem for LocalFileSystem {
    fn absolute(&self, path: &Path) -> PathBuf {
        // If the working directory no longer exists, keep the relative path. The error is reported when the
        // path is used.
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    }

    fn create_directories(&self, path: &Path) -> io::Result<()> {
        platform::create_directories(path)
    }

    fn make_private(&self, directory: &Path) -> io::Result<()> {
        platform::make_private(directory)
    }

    fn check_writable(&self, directory: &Path) -> io::Result<()> {
        platform::check_writable(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name();
            if name != "lost+found" {
                names.push(PathBuf::from(name));
            }
        }
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let file = match mode {
            OpenMode::Read => fs::File::open(path)?,
            OpenMode::ReadWrite => open_writable(path, &mut fs::File::options())?,
            OpenMode::CreateNew => open_writable(path, fs::File::options().create_new(true))?,
        };
        Ok(Box::new(OsFile::new(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        use io::ErrorKind::{DirectoryNotEmpty, ResourceBusy};
        if path.is_symlink() {
            return fs::remove_file(path);
        }
        self.clear_directory(path)?;
        match fs::remove_dir(path) {
            // The directory is a mount point, or contains one or `lost+found`.
            Err(error) if matches!(error.kind(), ResourceBusy | DirectoryNotEmpty) => Ok(()),
            removed => removed,
        }
    }

    fn clear_directory(&self, path: &Path) -> io::Result<()> {
        for name in self.list(path)? {
            let child = path.join(name);
            if child.is_dir() {
                self.remove_directory(&child)?;
            } else {
                self.remove(&child)?;
            }
        }
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        match platform::open_directory(path) {
            Err(error) if is_out_of_descriptors(&error) => {
                let open = LOCKED_DIRECTORIES.lock().get(path).and_then(Weak::upgrade);
                open.ok_or(error)?.sync_all()
            }
            opened => opened?.sync_all(),
        }
    }

    fn lock(&self, directory: &Path) -> io::Result<Box<dyn Send + Sync>> {
        // Neither lock suffices: a file can be deleted, and the lock of a directory does not reach other mounts
        // of a shared volume.
        let open = Arc::new(platform::open_directory(directory)?);
        if platform::CAN_LOCK_DIRECTORIES {
            acquire_lock(&open)?;
        }
        let file = platform::open_lock_file(&directory.join("lock"))?;
        acquire_lock(&file)?;
        let mut locked = LOCKED_DIRECTORIES.lock();
        locked.retain(|_, open| open.strong_count() > 0);
        locked.insert(directory.to_owned(), Arc::downgrade(&open));
        Ok(Box::new((file, open)))
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        platform::free_bytes(directory)
    }

    fn used_bytes(&self, directory: &Path) -> io::Result<u64> {
        // Ignore files that are removed while the directory is being read.
        let size = |entry: fs::DirEntry| entry.metadata().map_or(0, |metadata| metadata.len());
        fs::read_dir(directory)?.map(|entry| entry.map(size)).sum()
    }
}

/// Locks `file`, retrying briefly. A lock can outlive its owner: a child process holds copies of all open files
/// between `fork` and `exec`, a killed process closes its files one by one, and Windows releases the locks of a
/// closed file asynchronously.
fn acquire_lock(file: &fs::File) -> io::Result<()> {
    for _ in 1..LOCK_ATTEMPTS {
        match file.try_lock() {
            Err(fs::TryLockError::WouldBlock) => thread::sleep(LOCK_RETRY_INTERVAL),
            locked => return Ok(locked?),
        }
    }
    Ok(file.try_lock()?)
}

/// Opens a regular file for reading and writing. Rejects a symlink, a FIFO or a device, which another user may
/// have planted. The parent directories may be symlinks.
pub(super) fn open_writable(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    // Without read access, opening a FIFO would block.
    match platform::open_no_follow(path, options.read(true).write(true)) {
        Ok(file) if !file.metadata()?.is_file() => Err(not_a_regular_file(path)),
        // The error number for a symlink differs between operating systems.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && path.is_symlink() => {
            Err(not_a_regular_file(path))
        }
        opened => opened,
    }
}

fn not_a_regular_file(path: &Path) -> io::Error {
    let message = format!("{} is not a regular file (it is a symlink or special file)", path.display());
    // Use `PermissionDenied`, because with another error kind the log would treat a symlinked segment as
    // corrupt.
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// An open file in the [`LocalFileSystem`].
pub(super) struct OsFile {
    file: fs::File,
    id: OnceLock<Option<platform::FileId>>,
}

impl OsFile {
    pub(super) const fn new(file: fs::File) -> Self {
        Self { file, id: OnceLock::new() }
    }
}

impl File for OsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        platform::read_at(&self.file, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        platform::write_at(&self.file, bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.file.set_len(size)
    }

    fn evict(&self, offset: u64, length: u64) {
        platform::evict(&self.file, offset, length);
    }

    fn is_gone_from(&self, path: &Path) -> bool {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let own = self.id.get_or_init(|| platform::file_id(&self.file).ok());
        match platform::file_id_at(path) {
            Ok(named) => own.is_some_and(|own| own != named),
            Err(error) => matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_waits_for_a_holder_that_releases_it_soon() {
        let directory = tempfile::tempdir().unwrap();
        let held = LocalFileSystem.lock(directory.path()).unwrap();
        thread::spawn(move || {
            thread::sleep(5 * LOCK_RETRY_INTERVAL);
            drop(held);
        });
        assert!(LocalFileSystem.lock(directory.path()).is_ok());
    }

    #[test]
    fn open_file_is_gone_only_from_its_old_path() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("old");
        let new = directory.path().join("new");
        let file = LocalFileSystem.open(&old, OpenMode::CreateNew).unwrap();
        LocalFileSystem.rename(&old, &new).unwrap();
        LocalFileSystem.sync_directory(directory.path()).unwrap();
        assert!(!file.is_gone_from(&new));
        assert!(file.is_gone_from(&old));

        fs::write(&old, "another file").unwrap();
        assert!(file.is_gone_from(&old));
    }
}
