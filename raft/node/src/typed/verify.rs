//! Reads a snapshot back while it is written.
//!
//! Whether a state can be decoded depends on its value, and not only on its type. Without this check, a
//! snapshot that cannot be read would be noticed only when it is needed. By then, every node would have
//! removed the log that the snapshot replaces, and the backups would have the same fault.

use std::io::{self, Read, Write};

use crate::{
    env::thread,
    util::{pipe::pipe, tap::Tap},
};

/// Calls `write` with `output`, and returns the result of `verify`, which reads the same bytes on another
/// thread. So the bytes are never all in memory. If `verify` fails, the output may be incomplete.
///
/// # Errors
/// The error of `write`, unless `verify` has caused it by failing.
pub fn write_and_verify<T: Send + 'static, E: Send + 'static>(
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    verify: impl FnOnce(&mut dyn Read) -> Result<T, E> + Send + 'static,
) -> io::Result<Result<T, E>> {
    let (mut pipe, mut source) = pipe();
    let verify = move || {
        let verified = verify(&mut source)?;
        // A reader need not read to the end, and writing must continue without it. This pipe never fails.
        let _rest = io::copy(&mut source, &mut io::sink());
        Ok(verified)
    };
    let verifier = thread::JoinGuard::new(thread::spawn("quorate-verify", verify)?);
    let mut has_verifier_failed = false;
    let failed = &mut has_verifier_failed;
    // The closure owns the pipe. So that is closed before the verifier is joined, even if `write` panics.
    let on_written = move |bytes: &[u8]| pipe.write_all(bytes).inspect_err(|_| *failed = true);
    let written = write(&mut Tap { output, on_written });
    let verified = verifier.join().ok_or_else(|| io::Error::other("reading the state back has panicked"));
    if has_verifier_failed { verified } else { written.and(verified) }
}
