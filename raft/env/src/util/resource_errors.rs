//! Shortages of the operating system: room on a disk, file descriptors, or memory.
//!
//! A call that fails because of a shortage has changed nothing, and it does not mean that a device is broken.
//! So it makes sense to wait and try again.

use std::{
    error::Error,
    io::{self, ErrorKind},
    time::Duration,
};

use crate::{
    is_out_of_descriptors, platform, thread,
    thread_role::{THREAD_ROLE, ThreadRole},
};

/// Returns whether a call failed only because of a shortage, so that it may succeed later.
pub fn is_exhausted(error: &io::Error) -> bool {
    let is_full = matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge | ErrorKind::OutOfMemory
    );
    is_full || lacks_descriptor(error)
}

/// Returns whether a read failed because the file is damaged, and not for a reason outside the file.
pub fn is_corruption(error: &io::Error) -> bool {
    !is_exhausted(error)
        && error.kind() != ErrorKind::PermissionDenied
        && !platform::is_sharing_violation(error)
}

/// Returns whether a call failed because the process or the system has no free file descriptor.
pub fn lacks_descriptor(error: &io::Error) -> bool {
    // `ErrorKind` has no name for this, so the error of a user's database has it only as its source.
    is_out_of_descriptors(error)
        || error.source().and_then(<dyn Error>::downcast_ref).is_some_and(lacks_descriptor)
}

/// Returns the remedy to show with `error`. Almost any call can run out of file descriptors or memory, and
/// the `usual` remedy for that call would then mislead.
pub fn remedy(error: &io::Error, usual: &'static str) -> &'static str {
    if lacks_descriptor(error) {
        "raise the limit on open files (`ulimit -n`)"
    } else if error.kind() == ErrorKind::OutOfMemory {
        "give this process more memory"
    } else {
        usual
    }
}

/// Makes a call that opens a file. An applier cannot go on without it, so it waits for as long as the rest of
/// the process holds all file descriptors. A node that is only starting returns the error.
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
