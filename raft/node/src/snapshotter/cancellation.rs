//! Cancels a snapshot that is being written on another thread.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::consensus::WriteSnapshotFn;

/// Wraps `write`, so that its next write returns an error once `is_cancelled` is set. `is_incomplete` is set
/// from the start of each call until it has succeeded.
pub(super) fn cancellable(
    write: WriteSnapshotFn,
    is_cancelled: Arc<AtomicBool>,
    is_incomplete: Arc<AtomicBool>,
) -> WriteSnapshotFn {
    Box::new(move |output| {
        is_incomplete.store(true, Ordering::Relaxed);
        write(&mut Cancellable { output, is_cancelled: &is_cancelled })?;
        is_incomplete.store(false, Ordering::Relaxed);
        Ok(())
    })
}

/// Writes to `output` until it is canceled.
struct Cancellable<'a> {
    output: &'a mut dyn Write,
    is_cancelled: &'a AtomicBool,
}

impl Write for Cancellable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("canceled because the node is stopping"));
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
        let write = cancellable(write, is_cancelled, Arc::default());
        let mut output = Vec::new();
        assert!(write(&mut output).is_err());
        assert_eq!(output, b"first");
    }
}
