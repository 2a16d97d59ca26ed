//! Cancels the writing of a snapshot on another thread.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::consensus::WriteSnapshotFn;

/// Wraps `write`, so that its next write returns an error once `is_cancelled` is set.
pub(super) fn cancellable(write: WriteSnapshotFn, is_cancelled: Arc<AtomicBool>) -> WriteSnapshotFn {
    Box::new(move |output| write(&mut Cancellable { output, is_cancelled: &is_cancelled }))
}

/// Writes to `output` until it is cancelled.
struct Cancellable<'a> {
    output: &'a mut dyn Write,
    is_cancelled: &'a AtomicBool,
}

impl Write for Cancellable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("cancelled, because the node is stopping"));
        }
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_snapshot_fails_at_its_next_write() {
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let own = Arc::clone(&is_cancelled);
        let write: WriteSnapshotFn = Box::new(move |output| {
            output.write_all(b"first")?;
            own.store(true, Ordering::Relaxed);
            output.write_all(b"second")
        });
        let write = cancellable(write, is_cancelled);
        let mut output = Vec::new();
        assert!(write(&mut output).is_err());
        assert_eq!(output, b"first");
    }
}
