//! Resource exhaustion: running out of disk space, file descriptors or memory.
//!
//! A call that fails due to resource exhaustion has no effect and does not indicate a faulty device, so it
//! can be retried later.

use std::{
    error::Error,
    io::{self, ErrorKind},
    time::Duration,
};

use crate::{
    is_out_of_descriptors, platform, thread,
    thread_role::{THREAD_ROLE, ThreadRole},
};

/// Returns whether `error` is due to resource exhaustion, so that a retry may succeed.
pub fn is_exhausted(error: &io::Error) -> bool {
    let is_full = matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge | ErrorKind::OutOfMemory
    );
    is_full || lacks_descriptor(error)
}

/// Returns whether a read error indicates a corrupt file, rather than resource exhaustion or missing
/// permissions.
pub fn is_corruption(error: &io::Error) -> bool {
    !is_exhausted(error)
        && error.kind() != ErrorKind::PermissionDenied
        && !platform::is_sharing_violation(error)
}

/// Returns whether a call failed because the process or system ran out of file descriptors.
pub fn lacks_descriptor(error: &io::Error) -> bool {
    // Check the source too. File descriptor exhaustion has no `ErrorKind`, so an error that wraps it, such as
    // one from the application's database, reveals it only through `source()`.
    is_out_of_descriptors(error)
        || error.source().and_then(<dyn Error>::downcast_ref).is_some_and(lacks_descriptor)
}

/// Returns the remedy to show with `error`: `usual`, unless the process ran out of file descriptors or
/// memory. That can happen in almost any call, and the call's usual remedy would then mislead.
pub fn remedy(error: &io::Error, usual: &'static str) -> &'static str {
    if lacks_descriptor(error) {
        "raise the limit on open files (`ulimit -n`)"
    } else if error.kind() == ErrorKind::OutOfMemory {
        "give this process more memory"
    } else {
        usual
    }
}

/// Runs `call`, which opens a file. On an applier thread, which cannot proceed without the file, retries for
/// as long as file descriptors are exhausted. On any other thread, such as during node startup, returns the
/// error.
pub fn wait_for_descriptor<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if lacks_descriptor(&error) && matches!(THREAD_ROLE.get(), ThreadRole::Applier(_)) => {
                thread::sleep(Duration::from_millis(50));
            }
            result => return result,
        }
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_exhaustion_is_detected_in_a_wrapped_error() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot open a file")]
        struct Named(#[source] io::Error);
        let named = |number: rustix::io::Errno| io::Error::other(Named(number.into()));
        assert!(is_exhausted(&named(rustix::io::Errno::MFILE)));
        assert!(!is_exhausted(&named(rustix::io::Errno::IO)));
    }

    #[test]
    fn resource_exhaustion_is_distinguished_from_permanent_errors() {
        for passing in [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE] {
            assert!(is_out_of_descriptors(&passing.into()), "{passing}");
        }
        for passing in [rustix::io::Errno::NOSPC, rustix::io::Errno::NOMEM, rustix::io::Errno::DQUOT] {
            assert!(is_exhausted(&passing.into()), "{passing}");
        }
        for broken in [rustix::io::Errno::IO, rustix::io::Errno::ROFS, rustix::io::Errno::ACCESS] {
            assert!(!is_exhausted(&broken.into()), "{broken}");
        }
    }
}
