//! Shortages of the operating system: room on a disk, file descriptors, or memory.
//!
//! A call that fails because of a shortage has changed nothing, and it does not mean that a device is broken. So it
//! makes sense to wait and try again.

use std::{
    error::Error,
    io::{self, ErrorKind},
    time::Duration,
};

use crate::env::{is_out_of_descriptors, thread};

/// The number of attempts, and the pause between two of them. Together, this is 10 s.
const ATTEMPTS: usize = 200;
const PAUSE: Duration = Duration::from_millis(50);

/// Returns whether a call failed only because of a shortage, so that it may succeed later.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    let is_full = matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge | ErrorKind::OutOfMemory
    );
    // `ErrorKind` has no name for a lack of descriptors, so an error that adds the file's name has it only as its source.
    let cause = error.source().and_then(<dyn Error>::downcast_ref);
    is_full || is_out_of_descriptors(error) || cause.is_some_and(is_shortage)
}

/// Makes a call without which the thread cannot continue. During a shortage, tries again for up to 10 s.
pub(crate) fn wait_out<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..ATTEMPTS {
        match call() {
            Err(error) if is_shortage(&error) => thread::sleep(PAUSE),
            result => return result,
        }
    }
    call()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_descriptors_is_found_behind_the_name_of_a_file() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot open a file")]
        struct Named(#[source] io::Error);
        let named = |number: rustix::io::Errno| io::Error::other(Named(number.into()));
        assert!(is_shortage(&named(rustix::io::Errno::MFILE)));
        assert!(!is_shortage(&named(rustix::io::Errno::IO)));
    }

    #[test]
    fn a_shortage_is_waited_out_and_a_failure_is_told_at_once() {
        let mut errors = vec![rustix::io::Errno::MFILE, rustix::io::Errno::NOMEM];
        assert!(wait_out(|| errors.pop().map_or(Ok(()), |error| Err(error.into()))).is_ok());
        let mut errors = vec![rustix::io::Errno::IO];
        assert!(wait_out(|| errors.pop().map_or(Ok(()), |error| Err(error.into()))).is_err());
    }

    #[test]
    fn what_passes_is_told_from_what_is_broken() {
        for passing in [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE] {
            assert!(is_out_of_descriptors(&passing.into()), "{passing}");
        }
        for passing in [rustix::io::Errno::NOSPC, rustix::io::Errno::NOMEM, rustix::io::Errno::DQUOT] {
            assert!(is_shortage(&passing.into()), "{passing}");
        }
        for broken in [rustix::io::Errno::IO, rustix::io::Errno::ROFS, rustix::io::Errno::ACCESS] {
            assert!(!is_shortage(&broken.into()), "{broken}");
        }
    }
}
