//! Writes the library's log messages on a separate thread, so that a blocked stderr does not stall the node.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::time::Duration;

use crate::raw::spawn;

/// The maximum number of queued log messages. Further messages are dropped.
const NOTICES_MAX: usize = 1_024;

/// How long [`flush`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<SyncSender<Job>> = OnceLock::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);

enum Job {
    Write(String),
    /// Drops the sender once all earlier lines are written.
    Flush(Sender<()>),
}

/// Queues a line for stderr without blocking.
pub(crate) fn notice(text: &str) {
    let queue = QUEUE.get_or_init(|| {
        let (queue, jobs) = mpsc::sync_channel(NOTICES_MAX);
        // If the thread cannot be spawned, all log messages are dropped.
        let _ = spawn("stderr", move || write_all(&jobs));
        queue
    });
    if queue.try_send(Job::Write(format!("maelstrom: {text}\n"))).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits up to [`FLUSH_TIMEOUT`] for all queued lines to be written.
pub(crate) fn flush() {
    let (sender, written) = mpsc::channel();
    if QUEUE.get().is_some_and(|queue| queue.try_send(Job::Flush(sender)).is_ok()) {
        // Flushing is best effort, so ignore a timeout.
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn write_all(jobs: &Receiver<Job>) {
    // Ignore write errors: there is nowhere else to report them.
    let write = |line: &str| drop(io::stderr().write_all(line.as_bytes()));
    for job in jobs {
        match job {
            Job::Write(line) => write(&line),
            Job::Flush(sender) => drop(sender),
        }
        let dropped = DROPPED.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            write(&format!("maelstrom: dropped {dropped} log lines because stderr was blocked\n"));
        }
    }
}
