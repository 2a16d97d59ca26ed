//! The files of a Unix system.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{File, FileSystem, LocalFileSystem, OpenMode, is_out_of_descriptors};

/// A directory stays open while a file in it is locked. A log can wait for a free descriptor before it
/// creates a file, but not between a change and the sync of its directory.
static LOCKED_DIRECTORIES: Mutex<BTreeMap<PathBuf, Weak<fs::File>>> = Mutex::new(BTreeMap::new());

/// The number of attempts to take a lock, and the time between two of them.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Only their owner may use the files and directories that the library creates, because they contain the
/// whole state.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

impl FileSystem for LocalFileSystem {
    fn absolute(&self, path: &Path) -> PathBuf {
        // If there is no working directory, using the path reports that.
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    }

    fn create_directories(&self, path: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
    }

    fn make_private(&self, directory: &Path) -> io::Result<()> {
        fs::set_permissions(directory, fs::Permissions::from_mode(DIRECTORY_MODE))
    }

    fn check_writable(&self, directory: &Path) -> io::Result<()> {
        use rustix::fs::{Access, AtFlags, CWD, accessat};
        let check = |flags| accessat(CWD, directory, Access::WRITE_OK | Access::EXEC_OK, flags);
        // The first call ignores the effective user and the capabilities, and some containers forbid the
        // second one.
        Ok(check(AtFlags::empty()).or_else(|error| check(AtFlags::EACCESS).map_err(|_| error))?)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(directory)?.map(|entry| entry.map(|entry| PathBuf::from(entry.file_name()))).collect()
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
        fs::remove_dir_all(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        match fs::File::open(path) {
            Err(error) if is_out_of_descriptors(&error) => {
                let open = LOCKED_DIRECTORIES.lock().get(path).and_then(Weak::upgrade);
                open.ok_or(error)?.sync_all()
            }
            opened => opened?.sync_all(),
        }
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = open_writable(path, fs::File::options().create(true).truncate(false))?;
        // The lock of a log that was just closed may still be taken for a moment. If this process has just
        // started another program, the new process holds copies of all open files until that program begins.
        let mut attempts = LOCK_ATTEMPTS;
        while let Err(error) = file.try_lock() {
            attempts -= 1;
            if attempts == 0 || !matches!(error, fs::TryLockError::WouldBlock) {
                return Err(error.into());
            }
            thread::sleep(LOCK_RETRY_INTERVAL);
        }
        let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let open = Arc::new(fs::File::open(directory)?);
        let mut locked = LOCKED_DIRECTORIES.lock();
        locked.retain(|_, open| open.strong_count() > 0);
        locked.insert(directory.to_owned(), Arc::downgrade(&open));
        Ok(Box::new((file, open)))
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(directory)?;
        if disk.f_blocks == 0 {
            // Some file systems, such as ramfs, have no size.
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn used_bytes(&self, directory: &Path) -> io::Result<u64> {
        // Ignore files that are removed while the directory is being read.
        let size = |entry: fs::DirEntry| entry.metadata().map_or(0, |metadata| metadata.len());
        fs::read_dir(directory)?.map(|entry| entry.map(size)).sum()
    }
}

/// Opens a regular file for reading and writing. Rejects a symlink, a FIFO or a device, which another user may
/// have planted. The parent directories may be symlinks.
pub(super) fn open_writable(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    let flags = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
    // Without read access, opening a FIFO would block.
    match options.read(true).write(true).mode(FILE_MODE).custom_flags(flags).open(path) {
        Ok(file) if !file.metadata()?.is_file() => Err(not_a_regular_file(path)),
        // The error number for a symlink differs between operating systems.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && path.is_symlink() => {
            Err(not_a_regular_file(path))
        }
        opened => opened,
    }
}

fn not_a_regular_file(path: &Path) -> io::Error {
    let message = format!("{} is not a regular file, but a symlink or a special file", path.display());
    // With another kind, the log would treat a symlinked segment as corrupt.
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// A file of the operating system.
pub(super) struct OsFile {
    file: fs::File,
    inode: OnceLock<Option<Inode>>,
}

/// The numbers of a device and of a file on it.
type Inode = (u64, u64);

impl OsFile {
    pub(super) const fn new(file: fs::File) -> Self {
        Self { file, inode: OnceLock::new() }
    }
}

impl File for OsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        std::os::unix::fs::FileExt::read_at(&self.file, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        std::os::unix::fs::FileExt::write_at(&self.file, bytes, offset)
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

    #[cfg(target_os = "linux")]
    fn evict(&self, offset: u64, length: u64) {
        if let Some(length) = std::num::NonZeroU64::new(length) {
            // This is only advice.
            let _taken = rustix::fs::fadvise(&self.file, offset, Some(length), rustix::fs::Advice::DontNeed);
        }
    }

    fn is_gone_from(&self, path: &Path) -> bool {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let own = self.inode.get_or_init(|| self.file.metadata().ok().as_ref().map(inode_of));
        match inode_at(path) {
            Ok(named) => own.is_some_and(|own| own != named),
            Err(error) => matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle),
        }
    }
}

pub(super) fn inode_of(metadata: &fs::Metadata) -> Inode {
    use std::os::unix::fs::MetadataExt as _;

    (metadata.dev(), metadata.ino())
}

fn inode_at(path: &Path) -> io::Result<Inode> {
    // Request only the inode number, and not the timestamps. Since Linux 6.13, reading a file's timestamps
    // makes the next write update them, which slows a small commit by about 10 %.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

        // Old kernels and some sandboxes do not have this call.
        if let Ok(named) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
            return Ok((makedev(named.stx_dev_major, named.stx_dev_minor), named.stx_ino));
        }
    }
    Ok(inode_of(&fs::metadata(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_waits_for_a_holder_that_releases_it_soon() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let held = LocalFileSystem.lock(&path).unwrap();
        thread::spawn(move || {
            thread::sleep(5 * LOCK_RETRY_INTERVAL);
            drop(held);
        });
        assert!(LocalFileSystem.lock(&path).is_ok());
    }

    #[test]
    fn writable_files_do_not_follow_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let victim = directory.path().join("victim");
        std::os::unix::fs::symlink(&victim, &link).unwrap();
        assert!(LocalFileSystem.lock(&link).is_err());
        assert!(LocalFileSystem.open(&link, OpenMode::CreateNew).is_err());
        assert!(!victim.exists());

        fs::write(&victim, "victim").unwrap();
        assert!(LocalFileSystem.lock(&link).is_err());
        let error = LocalFileSystem.open(&link, OpenMode::ReadWrite).err().unwrap();
        assert!(!crate::util::resource_errors::is_corruption(&error), "{error}");
        assert!(LocalFileSystem.open(&link, OpenMode::Read).is_ok());
    }

    #[test]
    fn writable_files_reject_a_fifo_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let fifo = directory.path().join("fifo");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        assert!(LocalFileSystem.open(&fifo, OpenMode::ReadWrite).is_err());
        assert!(LocalFileSystem.lock(&fifo).is_err());
        assert!(crate::fs::File::create_locked(&fifo).is_err());
    }

    /// The test uses up all file descriptors, so it runs in a process of its own. Otherwise, other tests
    /// would fail.
    #[test]
    fn a_locked_directory_is_synced_although_no_descriptor_is_left() {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        const CHILD: &str = "QUORATE_TEST_WITHOUT_DESCRIPTORS";
        if std::env::var_os(CHILD).is_none() {
            let (_, module) = module_path!().split_once("::").unwrap();
            let name = format!("{module}::a_locked_directory_is_synced_although_no_descriptor_is_left");
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let output = child.args([&name, "--exact", "--nocapture"]).env(CHILD, "1").output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "no test is called {name}");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let files = LocalFileSystem;
        let log = directory.path().join("log");
        fs::create_dir(&log).unwrap();
        let _locks = [directory.path(), &log].map(|locked| files.lock(&locked.join("lock")).unwrap());
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(64), ..limit }).unwrap();
        let taken: Vec<_> = std::iter::from_fn(|| fs::File::open(directory.path()).ok()).collect();
        assert!(!taken.is_empty());

        files.sync_directory(directory.path()).unwrap();
        files.sync_directory(&log).unwrap();
    }
}
