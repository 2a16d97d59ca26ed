//! A file system that keeps file descriptors in reserve for the log.
//!
//! Connections can use up all the file descriptors of a process. The log needs only a few, but cannot continue without
//! them. It therefore keeps its directory open, to be able to flush it, and holds some placeholder descriptors. When
//! the process has no descriptors left, the log closes a placeholder and uses its descriptor for the file that it has
//! to open.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::file_system::{File, FileSystem, LocalFileSystem, OpenMode};

/// There are several, because another thread may take the descriptor of a placeholder that was just closed.
const PLACEHOLDERS: usize = 8;

/// Returns whether the process or the whole system has run out of file descriptors.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    // ENFILE and EMFILE. `ErrorKind` has no names for them, but their numbers are the same on all Unix systems.
    matches!(error.raw_os_error(), Some(23 | 24))
}

/// The local file system, with a reserve of file descriptors. The reserve exists from the moment when a
/// directory is locked.
#[derive(Default)]
pub(crate) struct ReservingFileSystem {
    /// The directories that were locked: that of the log, and that of a server.
    directories: Mutex<BTreeMap<PathBuf, Arc<fs::File>>>,
    placeholders: Mutex<Vec<fs::File>>,
}

impl ReservingFileSystem {
    /// Makes the call. If it fails for lack of a file descriptor, closes a placeholder and tries again.
    fn with_reserve<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            let result = call();
            let is_short = result.as_ref().is_err_and(is_out_of_descriptors);
            if !is_short {
                return result;
            }
            if self.placeholders.lock().pop().is_none() {
                return result;
            }
        }
    }

    /// Opens placeholders until the reserve is full or no descriptors are left.
    fn refill(&self) {
        let Some(directory) = self.directories.lock().values().next().cloned() else { return };
        let mut placeholders = self.placeholders.lock();
        while placeholders.len() < PLACEHOLDERS
            && let Ok(placeholder) = directory.try_clone()
        {
            placeholders.push(placeholder);
        }
    }
}

impl FileSystem for ReservingFileSystem {
    fn absolute(&self, path: &Path) -> PathBuf {
        LocalFileSystem.absolute(path)
    }

    fn create_directories(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.create_directories(path)
    }

    fn make_private(&self, directory: &Path) -> io::Result<()> {
        LocalFileSystem.make_private(directory)
    }

    fn check_writable(&self, directory: &Path) -> io::Result<()> {
        LocalFileSystem.check_writable(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.with_reserve(|| LocalFileSystem.list(directory))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        // Files of the log may have been closed since the last call, so that the reserve can be filled again.
        self.refill();
        self.with_reserve(|| LocalFileSystem.open(path, mode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        LocalFileSystem.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        LocalFileSystem.remove(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.with_reserve(|| LocalFileSystem.remove_directory(path))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let open = self.directories.lock().get(path).cloned();
        match open {
            Some(directory) => directory.sync_all(),
            None => self.with_reserve(|| LocalFileSystem.sync_directory(path)),
        }
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let lock = LocalFileSystem.lock(path)?;
        if let Some(directory) = path.parent() {
            let open = fs::File::open(directory)?;
            self.directories.lock().insert(directory.to_owned(), Arc::new(open));
            self.refill();
        }
        Ok(lock)
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        LocalFileSystem.free_bytes(directory)
    }

    fn used_bytes(&self, directory: &Path) -> io::Result<u64> {
        self.with_reserve(|| LocalFileSystem.used_bytes(directory))
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::*;

    /// The test uses up all file descriptors, so it runs in a process of its own. Otherwise, other tests would fail.
    #[test]
    fn log_opens_files_though_no_descriptor_is_left() {
        const CHILD: &str = "QUORATE_TEST_WITHOUT_DESCRIPTORS";
        if std::env::var_os(CHILD).is_none() {
            let (_, module) = module_path!().split_once("::").unwrap();
            let name = format!("{module}::log_opens_files_though_no_descriptor_is_left");
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let output = child.args([&name, "--exact", "--nocapture"]).env(CHILD, "1").output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "no test is called {name}");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let files = ReservingFileSystem::default();
        let log = directory.path().join("log");
        fs::create_dir(&log).unwrap();
        let _locks = [directory.path(), &log].map(|locked| files.lock(&locked.join("lock")).unwrap());
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(64), ..limit }).unwrap();
        let taken: Vec<_> = std::iter::from_fn(|| fs::File::open(directory.path()).ok()).collect();
        assert!(!taken.is_empty());

        let opened: Vec<_> = (0..)
            .map(|number| {
                files.open(&directory.path().join(format!("segment-{number}")), OpenMode::CreateNew)
            })
            .take_while(Result::is_ok)
            .collect();
        assert_eq!(opened.len(), PLACEHOLDERS);
        files.sync_directory(directory.path()).unwrap();
        files.sync_directory(&log).unwrap();

        drop((taken, opened));
        files.open(&directory.path().join("segment-0"), OpenMode::ReadWrite).unwrap();
        assert_eq!(files.placeholders.lock().len(), PLACEHOLDERS, "the reserve is filled up again");
    }
}
