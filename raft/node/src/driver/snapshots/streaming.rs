//! Streams snapshots of an on-disk state machine to followers.
//!
//! With an on-disk state machine, the storage usually holds only a [checkpoint marker](crate::applier::checkpoint),
//! so a stored snapshot is never sent. When a follower needs a snapshot, the core asks the storage and is told
//! that none is ready yet. The driver notices this and has the state machine
//! [start](crate::applier::ApplyJob::BeginSnapshot) a copy of its current state, which the core gets when it
//! retries. The copy is written directly to the follower's connection, never to the local disk. The same
//! mechanism is used while the stored snapshot is corrupt.

use std::sync::{Arc, OnceLock};

use crate::{
    consensus::{Entries, LogIndex, RaftState, Snapshot, Storage, StorageError, Term},
    env::sync::Mutex,
    error::{Component, StopReason},
    fetcher::Fetcher,
};

/// Ticks after which an unused copy is dropped. Until then, a database cannot free the old state that the
/// copy references.
const TIMEOUT_TICKS: u32 = 200;

/// Shared between the storage, which receives snapshot requests, and the driver, which fulfills them.
#[derive(Clone, Default)]
pub(crate) struct StreamedSnapshots(Arc<Mutex<StreamState>>);

#[derive(Default)]
struct StreamState {
    is_wanted: bool,
    /// The snapshot for the next follower that needs one. Boxed, because most nodes never have one.
    ready: Option<Box<Snapshot>>,
    /// Ticks since `ready` was created.
    age_ticks: u32,
}

impl StreamedSnapshots {
    /// Returns whether a follower needs a snapshot. If so, the caller must start one.
    pub(crate) fn take_wanted(&self) -> bool {
        std::mem::take(&mut self.0.lock().is_wanted)
    }

    pub(crate) fn put(&self, snapshot: Snapshot) {
        // Reset `is_wanted`, because the snapshot may have been requested again while it was being created.
        *self.0.lock() = StreamState { is_wanted: false, ready: Some(Box::new(snapshot)), age_ticks: 0 };
    }

    pub(crate) fn on_tick(&self) {
        let mut state = self.0.lock();
        state.age_ticks = state.age_ticks.saturating_add(1);
        if state.age_ticks > TIMEOUT_TICKS {
            state.ready = None;
        }
    }

    /// Takes the copy to send instead of the stored snapshot that ends at `replaced`. `first` is the log's
    /// first index.
    fn fetch(&self, replaced: LogIndex, first: LogIndex) -> Result<Snapshot, StorageError> {
        let mut state = self.0.lock();
        // Use the copy only if it is at least as new as the stored snapshot, and the log still contains the
        // entries after it.
        if let Some(ready) = state.ready.take()
            && ready.last.index >= replaced
            && ready.last.index.next() >= first
        {
            return Ok(*ready);
        }
        state.is_wanted = true;
        Err(StorageError::SnapshotTemporarilyUnavailable)
    }
}

/// The core's view of the storage, which substitutes copies of an on-disk state for the stored snapshot.
pub(crate) struct StreamingStorage<S> {
    pub(crate) storage: S,
    pub(crate) copies: StreamedSnapshots,
    /// Whether the state machine is on disk. Its stored snapshot is never sent, even if that is not a marker: after
    /// disaster recovery, the log may lack entries that the state machine has applied, so a follower replaying the
    /// log would diverge.
    pub(crate) is_durable: bool,
    pub(crate) reads: Arc<StorageReads>,
}

/// State shared between the driver and the core's storage.
#[derive(Default)]
pub(crate) struct StorageReads {
    /// The first fatal read error. Stops the node even if the core tolerated it.
    pub(crate) failure: OnceLock<StopReason>,
    /// Set after the core is created, if the storage blocks on I/O.
    pub(crate) fetcher: OnceLock<Arc<Fetcher>>,
}

impl<S: Storage> StreamingStorage<S> {
    /// Runs `read` and records any fatal error.
    fn checked<T>(&self, read: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        let result = Component::Storage.call(read);
        let cause = match &result {
            Err(StorageError::Io(cause)) => cause.to_string(),
            Err(StorageError::Other(cause)) => cause.to_string(),
            _ => return result,
        };
        self.reads.failure.get_or_init(|| StorageError::Other(cause.into()).into());
        result
    }
}

impl<S: Storage> Storage for StreamingStorage<S> {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        self.checked(|| self.storage.initial_state())
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        if let Some(fetcher) = self.reads.fetcher.get() {
            let entries =
                fetcher.poll(first, last, max_bytes).ok_or(StorageError::LogTemporarilyUnavailable)?;
            // The log may have changed since the fetch. If it still contains the last fetched entry, it
            // contains all the fetched entries (§5.3).
            if let Some(id) = entries.last_id()
                && first >= self.first_index()?
                && self.term(id.index).is_ok_and(|term| term == id.term)
            {
                return Ok(entries);
            }
        }
        self.checked(|| self.storage.entries(first, last, max_bytes))
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.checked(|| self.storage.term(index))
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.checked(|| self.storage.first_index())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.checked(|| self.storage.last_index())
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let replaced = match Component::Storage.call(|| self.storage.snapshot()) {
            Ok(stored) if self.is_durable => stored.map_or(LogIndex::ZERO, |stored| stored.last.index),
            Ok(stored) => return Ok(stored),
            Err(StorageError::Corrupt(last)) => last,
            Err(error) => return Err(error),
        };
        self.copies.fetch(replaced, self.first_index()?).map(Some)
    }
}
