//! Files, sockets and signals on Windows, which is supported for development only.
//!
//! New files and directories inherit the access control list of their parent. The library neither changes nor
//! checks these lists.

use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr},
    os::windows::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    sync::LazyLock,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

#[cfg(feature = "signals")]
pub(crate) use self::signals::SignalListener;
use crate::net::SocketOptions;

const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_LOCK_VIOLATION: i32 = 33;
const WSAEMFILE: i32 = 10_024;

const FILE_FLAG_OPEN_REPARSE_POINT: u32 = 0x0020_0000;
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
const FILE_FLAG_WRITE_THROUGH: u32 = 0x8000_0000;

/// How often a blocked read or write checks whether its socket was shut down.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Error codes for handle exhaustion, which has no [`ErrorKind`].
pub(crate) const OUT_OF_DESCRIPTORS: [i32; 2] = [ERROR_TOO_MANY_OPEN_FILES, WSAEMFILE];

/// Returns whether another process, such as a virus scanner, has exclusive access to the file.
pub(crate) fn is_sharing_violation(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ERROR_SHARING_VIOLATION | ERROR_LOCK_VIOLATION))
}

pub(crate) fn max_descriptors() -> Option<u64> {
    None
}

/// Approximates CPU time with elapsed time.
pub(crate) fn thread_cpu_time() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

pub(crate) fn create_directories(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

pub(crate) fn make_private(_directory: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn can_others_read(_: &fs::Metadata) -> bool {
    false
}

pub(crate) fn check_writable(directory: &Path) -> io::Result<()> {
    open_directory(directory)?;
    Ok(())
}

pub(crate) fn free_bytes(directory: &Path) -> io::Result<u64> {
    fs4::available_space(directory)
}

pub(crate) const CAN_LOCK_DIRECTORIES: bool = false;

/// Opens a directory for fsync, which requires write access.
pub(crate) fn open_directory(path: &Path) -> io::Result<fs::File> {
    fs::File::options().read(true).write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

/// Opens or creates a lock file, which cannot be deleted while it is open.
pub(crate) fn open_lock_file(path: &Path) -> io::Result<fs::File> {
    /// `FILE_SHARE_READ | FILE_SHARE_WRITE`, without `FILE_SHARE_DELETE`.
    const SHARE_MODE: u32 = 0x3;
    let mut options = fs::File::options();
    options.create(true).truncate(false).share_mode(SHARE_MODE);
    crate::local_file_system::open_writable(path, &mut options)
}

/// Opens a file. If it is a symlink, opens the link instead of its target.
pub(crate) fn open_no_follow(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    options.custom_flags(FILE_FLAG_OPEN_REPARSE_POINT).open(path)
}

/// Opens a file or device so that writes bypass the write cache.
pub(crate) fn open_write_through(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    options.custom_flags(FILE_FLAG_WRITE_THROUGH).open(path)
}

pub(crate) fn is_descriptor_path(_: &Path) -> bool {
    false
}

pub(crate) fn read_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

pub(crate) fn write_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.seek_write(bytes, offset)
}

pub(crate) fn evict(_: &fs::File, _offset: u64, _length: u64) {}

/// Identifies a file within its volume. The volume is not compared, because Windows does not allow moving
/// or replacing a directory that contains an open file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId(u64);

pub(crate) fn file_id(file: &fs::File) -> io::Result<FileId> {
    Ok(FileId(winapi_util::file::information(file)?.file_index()))
}

pub(crate) fn file_id_at(path: &Path) -> io::Result<FileId> {
    file_id(&fs::File::open(path)?)
}

/// mio reports the next event only after an operation has failed with [`ErrorKind::WouldBlock`].
pub(crate) const SHORT_READ_REARMS_POLLER: bool = false;

/// A TCP stream that behaves like [`std::net::TcpStream`] does on Unix.
///
/// On Windows, `shutdown` does not wake a blocked read, and a timeout leaves a blocking socket in an undefined
/// state. The socket is therefore always non-blocking, and this type does the waiting.
#[derive(Debug)]
pub(crate) struct TcpStream {
    /// All I/O goes through mio, which re-arms the poller. Only [`register`] takes the write lock.
    socket: RwLock<mio::net::TcpStream>,
    options: Mutex<SocketOptions>,
}

pub(crate) fn wrap_stream(stream: std::net::TcpStream) -> io::Result<TcpStream> {
    stream.set_nonblocking(true)?;
    Ok(TcpStream { socket: RwLock::new(mio::net::TcpStream::from_std(stream)), options: Mutex::default() })
}

#[cfg(feature = "poller")]
pub(crate) fn register(registry: &mio::Registry, stream: &TcpStream, token: mio::Token) -> io::Result<()> {
    registry.register(&mut *stream.socket.write(), token, mio::Interest::READABLE | mio::Interest::WRITABLE)
}

impl TcpStream {
    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.socket.read().peer_addr()
    }

    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.socket.read().shutdown(how)
    }

    pub(crate) fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        self.socket.read().set_nodelay(is_on)
    }

    pub(crate) fn set_nonblocking(&self, is_on: bool) -> io::Result<()> {
        self.options.lock().set_nonblocking(is_on);
        Ok(())
    }

    pub(crate) fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.options.lock().set_read_timeout(timeout)
    }

    pub(crate) fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.options.lock().set_write_timeout(timeout)
    }

    /// Retries `operation` until it no longer fails with [`ErrorKind::WouldBlock`], or `timeout` elapses.
    fn retry_when_ready(
        &self,
        interest: PollFlags,
        timeout: Option<Duration>,
        mut operation: impl FnMut(&mio::net::TcpStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let start = Instant::now();
        loop {
            let socket = self.socket.read();
            let remaining = timeout.unwrap_or(Duration::MAX).saturating_sub(start.elapsed());
            match operation(&socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && !remaining.is_zero() => {}
                result => return result,
            }
            let wait = Timespec::try_from(remaining.min(POLL_INTERVAL)).map_err(io::Error::other)?;
            poll(&mut [PollFd::new(&*socket, interest)], Some(&wait))?;
        }
    }
}

impl Read for &TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let timeout = self.options.lock().read_timeout();
        self.retry_when_ready(PollFlags::IN, timeout, |mut socket| socket.read(buffer))
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let timeout = self.options.lock().write_timeout();
        self.retry_when_ready(PollFlags::OUT, timeout, |mut socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(feature = "signals")]
mod signals {
    use std::{io, process};

    use crossbeam_channel::{Receiver, Sender, unbounded};
    use parking_lot::Mutex;

    /// The exit code of a process that Ctrl-C terminates.
    const STATUS_CONTROL_C_EXIT: u32 = 0xC000_013A;

    /// `None` until the console handler is installed.
    static LISTENERS: Mutex<Option<Vec<Sender<Wakeup>>>> = Mutex::new(None);

    enum Wakeup {
        Signal,
        Cancel,
    }

    /// Receives Ctrl-C and Ctrl-Break until it is dropped.
    pub(crate) struct SignalListener {
        sender: Sender<Wakeup>,
        receiver: Receiver<Wakeup>,
    }

    impl SignalListener {
        pub(crate) fn new() -> io::Result<Self> {
            let mut listeners = LISTENERS.lock();
            if listeners.is_none() {
                ctrlc::set_handler(on_signal).map_err(io::Error::other)?;
            }
            let (sender, receiver) = unbounded();
            listeners.get_or_insert_default().push(sender.clone());
            Ok(Self { sender, receiver })
        }

        pub(crate) fn wait(&mut self) -> bool {
            matches!(self.receiver.recv(), Ok(Wakeup::Signal))
        }

        pub(crate) fn canceller(&self) -> impl FnOnce() + Send + use<> {
            let sender = self.sender.clone();
            move || {
                let _dropped = sender.send(Wakeup::Cancel);
            }
        }
    }

    /// The handler cannot be uninstalled, so it terminates the process itself if no listener is left.
    fn on_signal() {
        let mut listeners = LISTENERS.lock();
        let listeners = listeners.get_or_insert_default();
        listeners.retain(|listener| listener.send(Wakeup::Signal).is_ok());
        if listeners.is_empty() {
            process::exit(STATUS_CONTROL_C_EXIT.cast_signed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::resource_errors::is_corruption;

    /// Error 23 is `ENFILE` on Unix.
    #[test]
    fn crc_error_is_corruption() {
        const ERROR_CRC: i32 = 23;
        assert!(is_corruption(&io::Error::from_raw_os_error(ERROR_CRC)));
    }

    #[test]
    fn sharing_violation_is_not_corruption() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let _scanner = fs::File::options().write(true).create_new(true).share_mode(0).open(&path).unwrap();
        assert!(!is_corruption(&fs::File::open(&path).unwrap_err()));
    }
}
