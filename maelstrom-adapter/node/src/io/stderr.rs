//! Writes the library's notices to stderr on a separate thread, so that a node goes on if nobody reads them.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::time::Duration;

use crate::raw::spawn;

/// If this many notices are waiting, further ones are dropped.
const NOTICES_MAX: usize = 1_024;

/// How long [`flush`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<SyncSender<Job>> = OnceLock::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);

enum Job {
    Write(String),
    /// The sender is dropped when everything before it is written.
    Flush(Sender<()>),
}

/// Writes a line to stderr. Does not wait.
pub(crate) fn notice(text: &str) {
    let queue = QUEUE.get_or_init(|| {
        let (queue, jobs) = mpsc::sync_channel(NOTICES_MAX);
        // Without a thread, all notices are dropped.
        let _ = spawn("stderr", move || write_all(&jobs));
        queue
    });
    if queue.try_send(Job::Write(format!("maelstrom: {text}\n"))).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits a moment until all notices are written.
pub(crate) fn flush() {
    let (sender, written) = mpsc::channel();
    if QUEUE.get().is_some_and(|queue| queue.try_send(Job::Flush(sender)).is_ok()) {
        // It does not matter whether this ends with the timeout.
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn write_all(jobs: &Receiver<Job>) {
    // There is no other place to report an error.
    let write = |line: &str| drop(io::stderr().write_all(line.as_bytes()));
    for job in jobs {
        match job {
            Job::Write(line) => write(&line),
            Job::Flush(sender) => drop(sender),
        }
        let dropped = DROPPED.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            write(&format!("maelstrom: dropped {dropped} lines, because stderr was not read\n"));
        }
    }
}
