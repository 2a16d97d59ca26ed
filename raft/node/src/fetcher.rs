//! Reads stored entries on other threads, so that the main loop does not wait for a disk.
//!
//! The core reads old entries for a follower or a state machine that is far behind. Its first read returns
//! [`StorageError::LogTemporarilyUnavailable`] and starts a fetch. The core reads again when that has ended.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    consensus::{Entries, LogIndex, Storage, StorageError},
    env::sync::Mutex,
    error::{Component, StopReason},
    main_loop::event::{Control, Event, LoopSender},
    util::{blocking_pool::BlockingPool, latch::LatchGuard},
};

/// The reads of one node.
pub(crate) struct Fetcher {
    reader: Mutex<Box<dyn Storage>>,
    /// The result of each read, by its first index. `None` while it is in progress.
    results: Mutex<BTreeMap<LogIndex, Option<Entries>>>,
    pool: Arc<BlockingPool>,
    to_loop: LoopSender,
    /// This is dropped last, because a caller that waits for it may open the storage again.
    _alive: LatchGuard,
}

impl Fetcher {
    pub(crate) fn new(
        reader: Box<dyn Storage>,
        pool: Arc<BlockingPool>,
        to_loop: LoopSender,
        alive: LatchGuard,
    ) -> Arc<Self> {
        Arc::new(Self { reader: Mutex::new(reader), results: Mutex::default(), pool, to_loop, _alive: alive })
    }

    /// Reads up to a MiB at once, for the first `Ready`. So a short log is applied before any query.
    pub(crate) fn prefetch(&self, first: LogIndex, last: LogIndex) -> Result<(), StorageError> {
        if first <= last {
            self.on_fetched(first, self.reader.lock().entries(first, last, 1 << 20)?);
        }
        Ok(())
    }

    /// Returns the entries from `first` on if they have arrived, and otherwise has them read. They are empty
    /// if that has failed.
    pub(crate) fn poll(
        self: &Arc<Self>,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Option<Entries> {
        let begin = || {
            let own = Arc::clone(self);
            let read = move || own.to_loop.send(own.read(first, last, max_bytes));
            self.pool.run(Box::new(read)).is_err().then_some(Entries::EMPTY)
        };
        self.results.lock().entry(first).or_insert_with(begin).clone()
    }

    fn read(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Event {
        match catch_unwind(AssertUnwindSafe(|| self.reader.lock().entries(first, last, max_bytes))) {
            Err(panic) => Event::Stop(StopReason::panicked(Component::Storage, &*panic)),
            Ok(Err(error)) if error.is_fatal() => Event::Stop(error.into()),
            Ok(entries) => Event::Control(Control::Fetched(first, entries.unwrap_or(Entries::EMPTY))),
        }
    }

    /// Keeps the result of a read for the next `Ready`.
    pub(crate) fn on_fetched(&self, first: LogIndex, entries: Entries) {
        self.results.lock().insert(first, Some(entries));
    }

    /// Drops the results after that `Ready`. A failure stays until a tick, so that it is not repeated sooner.
    pub(crate) fn release(&self, is_tick: bool) {
        self.results
            .lock()
            .retain(|_, result| result.as_ref().is_none_or(|entries| entries.is_empty() && !is_tick));
    }
}
