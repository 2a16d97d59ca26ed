//! Files, sockets and signals on Linux, macOS and other Unix systems.

pub(crate) use std::net::TcpStream;
use std::{
    fs, io,
    os::unix::fs::{
        DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
    },
    path::Path,
    time::Duration,
};

use rustix::{
    fs::{Access, AtFlags, CWD, OFlags, accessat},
    io::Errno,
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};

#[cfg(feature = "signals")]
pub(crate) use self::signals::SignalListener;

/// Files and directories are accessible only to their owner, because they contain the application's data.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// Error codes for file descriptor exhaustion, which has no [`io::ErrorKind`].
pub(crate) const OUT_OF_DESCRIPTORS: [i32; 2] = [Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];

/// Always returns `false`: file locks are advisory on Unix, so another process cannot make a read fail.
pub(crate) fn is_sharing_violation(_: &io::Error) -> bool {
    false
}

pub(crate) fn max_descriptors() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

pub(crate) fn create_directories(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

pub(crate) fn make_private(directory: &Path) -> io::Result<()> {
    fs::set_permissions(directory, fs::Permissions::from_mode(DIRECTORY_MODE))
}

pub(crate) fn can_others_read(metadata: &fs::Metadata) -> bool {
    metadata.mode() & 0o044 != 0
}

pub(crate) fn check_writable(directory: &Path) -> io::Result<()> {
    let check = |flags| accessat(CWD, directory, Access::WRITE_OK | Access::EXEC_OK, flags);
    // Fail only if both checks fail. The plain check ignores the effective user and capabilities, and some
    // containers forbid the `EACCESS` check.
    match check(AtFlags::empty()) {
        Err(error) if check(AtFlags::EACCESS).is_err() => Err(error.into()),
        _ => Ok(()),
    }
}

pub(crate) fn free_bytes(directory: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(directory)?;
    if disk.f_blocks == 0 {
        // Some file systems, such as ramfs, have no size.
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

pub(crate) const CAN_LOCK_DIRECTORIES: bool = true;

/// Opens a directory for fsync or locking.
pub(crate) fn open_directory(path: &Path) -> io::Result<fs::File> {
    // Without this flag, opening a FIFO would block.
    fs::File::options().read(true).custom_flags(OFlags::DIRECTORY.bits().cast_signed()).open(path)
}

/// Opens or creates a lock file.
pub(crate) fn open_lock_file(path: &Path) -> io::Result<fs::File> {
    crate::local_file_system::open_writable(path, fs::File::options().create(true).truncate(false))
}

/// Opens a file, and fails if it is a symlink. A new file is accessible only to its owner.
pub(crate) fn open_no_follow(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    options.mode(FILE_MODE).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path)
}

/// Opens a file or device so that each write is durable when it returns. Pipes are unaffected.
pub(crate) fn open_write_through(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    options.custom_flags(OFlags::SYNC.bits().cast_signed()).open(path)
}

/// Returns whether `path` names a file descriptor, such as `/dev/fd/3`.
pub(crate) fn is_descriptor_path(path: &Path) -> bool {
    let Some(Ok(directory)) = path.parent().map(fs::canonicalize) else { return false };
    // `/dev/fd` is a symlink into `/proc` on Linux, and a directory on macOS.
    directory.starts_with("/proc") || directory.starts_with("/dev/fd")
}

pub(crate) fn read_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

pub(crate) fn write_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

/// Advises the kernel to drop a byte range from the page cache.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &fs::File, offset: u64, length: u64) {
    if let Some(length) = std::num::NonZeroU64::new(length) {
        let _best_effort = rustix::fs::fadvise(file, offset, Some(length), rustix::fs::Advice::DontNeed);
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn evict(_: &fs::File, _offset: u64, _length: u64) {}

/// Identifies a file independently of its path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
}

pub(crate) fn file_id(file: &fs::File) -> io::Result<FileId> {
    let metadata = file.metadata()?;
    Ok(FileId { device: metadata.dev(), inode: metadata.ino() })
}

pub(crate) fn file_id_at(path: &Path) -> io::Result<FileId> {
    // Request only the inode number. Since Linux 6.13, reading a file's timestamps makes the next write
    // update them, which slows a small commit by about 10 %.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{StatxFlags, makedev, statx};

        // Old kernels and some sandboxes lack this system call.
        if let Ok(stat) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
            return Ok(FileId {
                device: makedev(stat.stx_dev_major, stat.stx_dev_minor),
                inode: stat.stx_ino,
            });
        }
    }
    let metadata = fs::metadata(path)?;
    Ok(FileId { device: metadata.dev(), inode: metadata.ino() })
}

/// `epoll` and `kqueue` report an event whenever more data arrives.
pub(crate) const SHORT_READ_REARMS_POLLER: bool = true;

pub(crate) fn wrap_stream(stream: TcpStream) -> io::Result<TcpStream> {
    Ok(stream)
}

#[cfg(feature = "poller")]
pub(crate) fn register(registry: &mio::Registry, stream: &TcpStream, token: mio::Token) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    let interest = mio::Interest::READABLE | mio::Interest::WRITABLE;
    registry.register(&mut mio::unix::SourceFd(&stream.as_raw_fd()), token, interest)
}

#[cfg(feature = "signals")]
mod signals {
    use std::{
        fs, io,
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
    };

    use parking_lot::Mutex;
    use signal_hook::{
        consts::{SIGINT, SIGTERM},
        flag,
        iterator::Signals,
    };

    const SHUTDOWN_SIGNALS: [i32; 2] = [SIGTERM, SIGINT];

    static LISTENERS: Mutex<Listeners> = Mutex::new(Listeners { count: 0, should_exit: None });

    /// Tracks the listeners in this process.
    struct Listeners {
        count: usize,
        /// While this flag is set, a signal that originally had its default action terminates the process. This stands
        /// in for uninstalling the handler, which is not possible. `None` until the handler is installed.
        should_exit: Option<Arc<AtomicBool>>,
    }

    impl Listeners {
        fn update_flag(&self) {
            if let Some(should_exit) = &self.should_exit {
                should_exit.store(self.count == 0, Ordering::SeqCst);
            }
        }
    }

    /// Receives shutdown signals until it is dropped.
    pub(crate) struct SignalListener(Signals);

    impl SignalListener {
        pub(crate) fn new() -> io::Result<Self> {
            let mut listeners = LISTENERS.lock();
            // Installing the handler changes the mask, so only the first listener sees the application's choice.
            let overridden = overridden_signals();
            let signals = Signals::new(SHUTDOWN_SIGNALS)?;
            if listeners.should_exit.is_none() {
                let should_exit = listeners.should_exit.insert(Arc::new(AtomicBool::new(false)));
                for signal in SHUTDOWN_SIGNALS {
                    if overridden & (1 << (signal - 1)) == 0 {
                        flag::register_conditional_default(signal, Arc::clone(should_exit))?;
                    }
                }
            }
            listeners.count += 1;
            listeners.update_flag();
            Ok(Self(signals))
        }

        pub(crate) fn wait(&mut self) -> bool {
            self.0.forever().next().is_some()
        }

        pub(crate) fn canceller(&self) -> impl FnOnce() + Send + use<> {
            let handle = self.0.handle();
            move || handle.close()
        }
    }

    impl Drop for SignalListener {
        fn drop(&mut self) {
            let mut listeners = LISTENERS.lock();
            listeners.count -= 1;
            listeners.update_flag();
        }
    }

    /// Returns the signals that the process ignores or catches, with signal 1 in the lowest bit. The mask is empty
    /// without Linux's `proc_pid_status(5)`, because `sigaction` has no safe wrapper.
    fn overridden_signals() -> u128 {
        let status = fs::read("/proc/self/status").unwrap_or_default();
        let mut signals = 0;
        // The process name need not be UTF-8.
        for line in String::from_utf8_lossy(&status).lines() {
            if let Some(("SigIgn" | "SigCgt", mask)) = line.split_once(':') {
                signals |= u128::from_str_radix(mask.trim(), 16).unwrap_or_default();
            }
        }
        signals
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Rlimit, setrlimit};

    use super::*;
    use crate::{FileSystem as _, LocalFileSystem, OpenMode};

    #[test]
    fn writable_files_do_not_follow_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let victim = directory.path().join("victim");
        std::os::unix::fs::symlink(&victim, &link).unwrap();
        assert!(LocalFileSystem.open(&link, OpenMode::CreateNew).is_err());
        assert!(!victim.exists());

        fs::write(&victim, "victim").unwrap();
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

    /// Runs in a child process, because exhausting file descriptors would break other tests.
    #[test]
    fn locked_directory_syncs_without_a_free_descriptor() {
        const CHILD: &str = "QUORATE_TEST_WITHOUT_DESCRIPTORS";
        if std::env::var_os(CHILD).is_none() {
            let (_, module) = module_path!().split_once("::").unwrap();
            let name = format!("{module}::locked_directory_syncs_without_a_free_descriptor");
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
        let _locks = [directory.path(), &log].map(|locked| files.lock(locked).unwrap());
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(64), ..limit }).unwrap();
        let taken: Vec<_> = std::iter::from_fn(|| fs::File::open(directory.path()).ok()).collect();
        assert!(!taken.is_empty());

        files.sync_directory(directory.path()).unwrap();
        files.sync_directory(&log).unwrap();
    }
}
