//! The queue for stdout. Many threads append lines, and one thread writes everything that has accumulated.

use std::{
    fmt,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex},
};

use crate::sync::{lock, wait};

/// If more than this waits to be written, messages that may be lost are dropped. Answers to clients are never
/// dropped. There are no more of them than unanswered requests.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// If a buffer is larger than this after it was written, its memory is freed.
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
    news: Condvar,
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
    /// Sends messages that you have written yourself: lines of JSON, each with its line end.
    pub fn push(&self, lines: &[u8]) {
        self.push_below(usize::MAX, lines);
    }

    /// Does the same as [`push`](Self::push), for messages that may be lost. If the queue is full, it drops
    /// them and returns false.
    pub fn push_unless_full(&self, lines: &[u8]) -> bool {
        self.push_below(WAITING_BYTES_MAX, lines)
    }

    fn push_below(&self, bound: usize, lines: &[u8]) -> bool {
        let mut waiting = lock(&self.shared.lines);
        if waiting.waiting.len() > bound {
            return false;
        }
        let is_news = waiting.waiting.is_empty() && !lines.is_empty();
        waiting.waiting.extend_from_slice(lines);
        drop(waiting);
        if is_news {
            self.shared.news.notify_one();
        }
        true
    }

    /// Closes the queue. Everything in it is still written.
    pub(crate) fn close(&self) {
        lock(&self.shared.lines).is_closed = true;
        self.shared.news.notify_one();
    }

    /// Writes lines to `out` until the queue is closed and empty. Each write contains everything that waits.
    ///
    /// # Errors
    /// Returns the error of `out`.
    pub(crate) fn write_all_to(&self, mut out: impl Write) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            let mut lines = lock(&self.shared.lines);
            while lines.waiting.is_empty() {
                if lines.is_closed {
                    return Ok(());
                }
                lines = wait(&self.shared.news, lines);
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

    /// Counts the calls, and keeps what was written.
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
