//! The stdout queue. Any thread can append lines, and one thread writes them in batches.

use std::{
    fmt,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex},
};

use crate::sync::{lock, wait};

/// The queue size above which best-effort messages are dropped. Client responses are never dropped, but are
/// bounded by the number of outstanding requests.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The maximum buffer capacity retained after a write.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The queue of lines to be written. Clones share the same queue.
#[derive(Clone, Default)]
pub struct Outbox {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    lines: Mutex<Lines>,
    /// Signals that there is something to write, or that the queue was closed.
    wakeup: Condvar,
}

#[derive(Default)]
struct Lines {
    waiting: Vec<u8>,
    is_closed: bool,
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").finish_non_exhaustive()
    }
}

impl Outbox {
    /// Queues pre-encoded messages, which must be newline-terminated JSON.
    pub fn push(&self, lines: &[u8]) {
        self.push_below(usize::MAX, lines);
    }

    /// Like [`push`](Self::push), but drops the messages and returns `false` if the queue is full.
    pub fn push_unless_full(&self, lines: &[u8]) -> bool {
        self.push_below(WAITING_BYTES_MAX, lines)
    }

    fn push_below(&self, bound: usize, lines: &[u8]) -> bool {
        let mut waiting = lock(&self.shared.lines);
        if waiting.waiting.len() > bound {
            return false;
        }
        let needs_wakeup = waiting.waiting.is_empty() && !lines.is_empty();
        waiting.waiting.extend_from_slice(lines);
        drop(waiting);
        if needs_wakeup {
            self.shared.wakeup.notify_one();
        }
        true
    }

    /// Closes the queue. Lines that are already queued are still written.
    pub(crate) fn close(&self) {
        lock(&self.shared.lines).is_closed = true;
        self.shared.wakeup.notify_one();
    }

    /// Writes lines to `out` until the queue is closed and empty. Each write drains the whole queue.
    ///
    /// # Errors
    /// Fails if writing to `out` fails.
    pub(crate) fn write_all_to(&self, mut out: impl Write) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            let mut lines = lock(&self.shared.lines);
            while lines.waiting.is_empty() {
                if lines.is_closed {
                    return Ok(());
                }
                lines = wait(&self.shared.wakeup, lines);
            }
            std::mem::swap(&mut lines.waiting, &mut batch);
            drop(lines);
            out.write_all(&batch)?;
            out.flush()?;
            batch.clear();
            batch.shrink_to(KEPT_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that records each `write` call.
    #[derive(Default)]
    struct Calls(Vec<Vec<u8>>);

    impl Write for &mut Calls {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(bytes.to_vec());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn queued_lines_are_written_in_one_call_after_close() {
        let outbox = Outbox::default();
        outbox.push(b"a\n");
        outbox.push(b"b\n");
        outbox.close();
        let mut calls = Calls::default();
        outbox.write_all_to(&mut calls).unwrap();
        assert_eq!(calls.0, [b"a\nb\n"]);
    }

    #[test]
    fn full_outbox_rejects_only_droppable_messages() {
        let outbox = Outbox::default();
        outbox.push(&vec![b'x'; WAITING_BYTES_MAX + 1]);
        assert!(!outbox.push_unless_full(b"y"));
        outbox.push(b"z");
        assert_eq!(lock(&outbox.shared.lines).waiting.last(), Some(&b'z'));
    }
}
