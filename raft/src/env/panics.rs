//! Keeps the message of a panic from blocking a thread of the library.

use std::{cell::Cell, io, panic, sync::Once};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fstat},
    io::ioctl_fionread,
};

use super::simulated;

/// A pipe with more unread bytes counts as full, because a message with a backtrace may not fit. Pipes hold 64 KiB.
const UNREAD_BYTES: u64 = 32 << 10;

thread_local! {
    /// Whether the library has started this thread.
    pub(super) static IS_OWN_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook, once for the process. If the standard error is full, the hook calls `on_dropped` instead of
/// the previous hook. It does so only on threads of the library, and on others while `must_not_block` returns true.
pub(crate) fn guard_panic_messages(must_not_block: fn() -> bool, on_dropped: fn()) {
    static INSTALLED: Once = Once::new();
    // A thread that is panicking must not change the hook.
    if simulated().is_some() || std::thread::panicking() {
        return;
    }
    INSTALLED.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if simulated().is_none() && (IS_OWN_THREAD.get() || must_not_block()) && is_stderr_full() {
                on_dropped();
            } else {
                previous(panic);
            }
        }));
    });
}

fn is_stderr_full() -> bool {
    let stderr = io::stderr();
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    // A closed descriptor is reported as ready. Writing to it fails at once.
    let would_block = poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&now)) == Ok(0);
    let is_pipe = fstat(&stderr).is_ok_and(|file| FileType::from_raw_mode(file.st_mode) == FileType::Fifo);
    would_block || (is_pipe && ioctl_fionread(&stderr).is_ok_and(|unread| unread > UNREAD_BYTES))
}
