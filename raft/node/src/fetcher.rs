//! Reads stored entries on background threads, so that the main loop does not block on disk I/O.
//!
//! The core reads old entries for a lagging follower or state machine. The first read returns
//! [`StorageError::LogTemporarilyUnavailable`] and starts a fetch. The core retries when the fetch completes.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    consensus::{Entries, LogIndex, Storage, StorageError},
    env::sync::Mutex,
    error::{Component, StopReason},
    report::Reporter,
    util::{blocking_pool::BlockingPool, latch::LatchGuard},
};

/// Runs one node's background log reads.
pub(crate) struct Fetcher {
    reader: Mutex<Box<dyn Storage>>,
    /// The result of each read, by its first index. `None` while it is in progress.
    results: Mutex<BTreeMap<LogIndex, Option<Entries>>>,
    pool: Arc<BlockingPool>,
    report: Reporter<FetchReport>,
    /// Dropped last, because a caller waiting on this guard may reopen the storage.
    _alive: LatchGuard,
}

/// The result of a read.
pub(crate) struct FetchReport {
    first: LogIndex,
    /// The entries starting at `first`. Empty if the read failed.
    entries: Entries,
}

impl Fetcher {
    pub(crate) fn new(
        reader: Box<dyn Storage>,
        pool: Arc<BlockingPool>,
        report: Reporter<FetchReport>,
        alive: LatchGuard,
    ) -> Arc<Self> {
        Arc::new(Self { reader: Mutex::new(reader), results: Mutex::default(), pool, report, _alive: alive })
    }

    /// Synchronously reads up to 1 MiB of entries for the first `Ready`, so that after startup a short log is
    /// applied before any query is answered.
    pub(crate) fn prefetch(&self, first: LogIndex, last: LogIndex) -> Result<(), StorageError> {
        if first <= last {
            let entries = self.reader.lock().entries(first, last, 1 << 20)?;
            self.on_fetched(FetchReport { first, entries });
        }
        Ok(())
    }

    /// Returns the entries starting at `first` if they were fetched. Otherwise returns `None`, and starts a
    /// fetch unless one is running. The returned entries are empty if the fetch failed.
    pub(crate) fn poll(
        self: &Arc<Self>,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Option<Entries> {
        let mut results = self.results.lock();
        if let Some(result) = results.get(&first) {
            return result.clone();
        }
        let own = Arc::clone(self);
        let started = self.pool.run(Box::new(move || (own.report)(own.read(first, last, max_bytes))));
        let result = if started.is_ok() { None } else { Some(Entries::EMPTY) };
        results.insert(first, result.clone());
        result
    }

    fn read(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<FetchReport, StopReason> {
        match catch_unwind(AssertUnwindSafe(|| self.reader.lock().entries(first, last, max_bytes))) {
            Err(panic) => Err(StopReason::panicked(Component::Storage, &*panic)),
            Ok(Err(error)) if error.is_fatal() => Err(error.into()),
            Ok(entries) => Ok(FetchReport { first, entries: entries.unwrap_or(Entries::EMPTY) }),
        }
    }

    /// Keeps the result of a read for the next `Ready`.
    pub(crate) fn on_fetched(&self, report: FetchReport) {
        self.results.lock().insert(report.first, Some(report.entries));
    }

    /// Drops the fetched entries after a `Ready`. Failures are kept until the next tick, so that they are not
    /// retried sooner.
    pub(crate) fn release(&self, is_tick: bool) {
        self.results
            .lock()
            .retain(|_, result| result.as_ref().is_none_or(|entries| entries.is_empty() && !is_tick));
    }
}
