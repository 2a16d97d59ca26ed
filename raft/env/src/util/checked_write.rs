//! Detects write errors that a closure ignores, as a `BufWriter` does when it is dropped.

use std::io::{self, Write};

/// Calls `write` with a writer to `output`. Once a write or flush has failed, all later ones fail without
/// reaching `output`.
///
/// # Errors
/// Returns the error of `write`. If it returns `Ok` after a failure of `output`, returns that failure.
pub fn checked_write(
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut checked = Checked { output, failure: None };
    write(&mut checked)?;
    checked.failure.map_or(Ok(()), Err)
}

struct Checked<'a> {
    output: &'a mut dyn Write,
    failure: Option<io::Error>,
}

impl Checked<'_> {
    fn call<T>(&mut self, call: impl FnOnce(&mut dyn Write) -> io::Result<T>) -> io::Result<T> {
        if let Some(failure) = &self.failure {
            return Err(copy_of(failure));
        }
        let result = call(self.output);
        if let Err(error) = &result
            && error.kind() != io::ErrorKind::Interrupted
        {
            self.failure = Some(copy_of(error));
        }
        result
    }
}

impl Write for Checked<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.call(|output| match output.write(bytes)? {
            0 if !bytes.is_empty() => Err(io::ErrorKind::WriteZero.into()),
            written => Ok(written),
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.call(|output| output.flush())
    }
}

/// Copies an error. Keeps the OS error code, which identifies resource exhaustion.
fn copy_of(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails its first write.
    struct Flaky {
        failure: Option<io::ErrorKind>,
        bytes: Vec<u8>,
    }

    impl Write for Flaky {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            match self.failure.take() {
                Some(kind) => Err(kind.into()),
                None => self.bytes.write(bytes),
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn ignored_error_is_returned_and_blocks_later_writes() {
        let mut output = Flaky { failure: Some(io::ErrorKind::StorageFull), bytes: Vec::new() };
        let written = checked_write(&mut output, |output| {
            assert!(output.write_all(b"first").is_err());
            assert!(output.write_all(b"second").is_err());
            Ok(())
        });
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(output.bytes, b"");
    }

    #[test]
    fn interrupted_write_is_no_failure() {
        let mut output = Flaky { failure: Some(io::ErrorKind::Interrupted), bytes: Vec::new() };
        checked_write(&mut output, |output| output.write_all(b"all")).unwrap();
        assert_eq!(output.bytes, b"all");
    }
}
