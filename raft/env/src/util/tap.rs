//! A writer adapter for observing the bytes written.

use std::io::{self, Write};

/// Writes to `output`, then passes the written bytes to `on_written`. If the callback fails, so does the
/// write.
pub struct Tap<'a, F> {
    pub output: &'a mut dyn Write,
    pub on_written: F,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for Tap<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        (self.on_written)(&bytes[..written]).map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
