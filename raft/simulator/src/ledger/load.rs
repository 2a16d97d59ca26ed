//! Makes the [ledger](super::ledger) slow or large.

use std::{
    cell::Cell,
    fmt,
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::os;

/// A delay longer than the timeouts that clients and servers use to detect an unresponsive peer.
pub(super) const SLOW: Duration = Duration::from_secs(4);

/// The chunk size in which an on-disk state machine exports a snapshot. Exceeds the library's read-ahead.
const EXPORT_BYTES: usize = 3 << 19;

thread_local! {
    /// The number of slow queries started since `hold_queries`, or `None` if slow queries are not being
    /// blocked. A thread-local works because all simulated threads share one OS thread.
    static SLOW_QUERY_RUNS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Makes slow queries block until [`release_queries`] is called.
pub(super) fn hold_queries() {
    SLOW_QUERY_RUNS.set(Some(0));
}

/// Returns the number of slow queries started since [`hold_queries`].
pub(super) fn query_runs() -> u32 {
    SLOW_QUERY_RUNS.get().unwrap_or_default()
}

pub(super) fn release_queries() {
    SLOW_QUERY_RUNS.set(None);
}

/// Blocks the current thread until `release_queries` is called, if `hold_queries` is in effect.
pub(super) fn block_query() {
    if let Some(runs) = SLOW_QUERY_RUNS.get() {
        SLOW_QUERY_RUNS.set(Some(runs + 1));
    }
    while SLOW_QUERY_RUNS.get().is_some() {
        os::sleep(Duration::from_millis(100));
    }
}

/// A lock that a database shares with its views.
#[derive(Clone, Default)]
pub(super) struct DatabaseLock(Arc<AtomicBool>);

impl DatabaseLock {
    pub(super) fn hold(&self, work: impl FnOnce()) {
        self.0.store(true, Ordering::Relaxed);
        work();
        self.0.store(false, Ordering::Relaxed);
    }

    /// Blocks the current thread while the lock is held.
    pub(super) fn wait(&self) {
        while self.0.load(Ordering::Relaxed) {
            os::sleep(Duration::from_millis(100));
        }
    }
}

/// Writes a snapshot with delays, like a database that reads from a slow disk.
pub(super) fn write_slowly(bytes: &[u8], output: &mut dyn Write) -> io::Result<()> {
    for (number, piece) in bytes.chunks(EXPORT_BYTES).enumerate() {
        if number > 0 {
            os::sleep(SLOW);
        }
        output.write_all(piece)?;
    }
    Ok(())
}

/// Filler bytes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Blob(Bytes);

impl Blob {
    pub(super) fn new(size: usize) -> Self {
        Self(vec![1; size].into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the padding that an on-disk state machine adds to its snapshot if it stores this blob. Padding
    /// makes snapshots large without enlarging every commit.
    pub(super) fn padding(&self) -> Self {
        Self::new(if self.0.is_empty() { 0 } else { EXPORT_BYTES })
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
