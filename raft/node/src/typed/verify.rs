//! Verifies a snapshot by reading it back as it is written.
//!
//! Whether a state can be decoded depends on its value, not only on its type. Without this check, an
//! unreadable snapshot would go unnoticed until it is needed. By then, every node would have compacted the
//! log that it replaces, and the backups would be equally unreadable.

use std::io::{self, Read, Write};

use crate::{
    env::thread,
    util::{pipe::pipe, tap::Tap},
};

/// Calls `write` with `output` and returns the result of `verify`. `verify` reads the bytes on another thread
/// as they are written, so they are never all in memory at once. If `verify` fails, the output may be
/// incomplete.
///
/// # Errors
/// Returns the error from `write`, unless a failure in `verify` caused it.
pub fn write_and_verify<T: Send + 'static, E: Send + 'static>(
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    verify: impl FnOnce(&mut dyn Read) -> Result<T, E> + Send + 'static,
) -> io::Result<Result<T, E>> {
    let (mut pipe, mut source) = pipe();
    let verify = move || {
        let verified = verify(&mut source)?;
        // Drain the pipe, so that the writer can continue if `verify` stopped reading early. This cannot
        // fail.
        let _rest = io::copy(&mut source, &mut io::sink());
        Ok(verified)
    };
    let verifier = thread::JoinGuard::new(thread::spawn("quorate-verify", verify)?);
    let mut has_verifier_failed = false;
    let failed = &mut has_verifier_failed;
    // The closure owns the pipe, so the pipe is closed before the verifier is joined, even if `write` panics.
    let on_written = move |bytes: &[u8]| pipe.write_all(bytes).inspect_err(|_| *failed = true);
    let written = write(&mut Tap { output, on_written });
    let verified = verifier.join().ok_or_else(|| io::Error::other("snapshot verification panicked"));
    if has_verifier_failed { verified } else { written.and(verified) }
}
