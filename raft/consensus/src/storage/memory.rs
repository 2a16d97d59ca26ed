//! In-memory storage for tests, benchmarks and clusters that can tolerate data loss.

#![allow(
    clippy::disallowed_types,
    reason = "clones share their data, and nobody blocks while holding the lock"
)]

use alloc::format;
use core::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{HardState, RaftState, Snapshot, Storage, StorageError, StorageWriter};
use crate::{
    entries::Entries,
    log::in_memory::InMemoryLog,
    quorum::Membership,
    ready::Ready,
    types::{EntryId, LogIndex, NodeId, Term},
};

/// An in-memory log. Clones are handles to the same log.
///
/// The log can be reused by another [`RawNode`](crate::RawNode), but is lost when the process exits. A node
/// that restarts with empty storage has forgotten its votes, and must not reuse its old ID.
#[derive(Clone)]
pub struct MemStorage {
    inner: Arc<Mutex<Inner>>,
}

impl fmt::Debug for MemStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemStorage").finish_non_exhaustive()
    }
}

// The layout is fixed so that the fields touched by every write come first.
#[repr(C)]
struct Inner {
    hard_state: HardState,
    log: InMemoryLog,
    /// The members with which the storage was created.
    initial_membership: Membership,
    /// The snapshot contains everything up to the base of `log`, and possibly more.
    snapshot: Option<Snapshot>,
}

impl Default for MemStorage {
    fn default() -> Self {
        Self::new()
    }
}

impl MemStorage {
    /// Creates empty storage for a node that joins a running cluster. The node learns the membership from the
    /// first membership change in the log, or from a snapshot.
    #[must_use]
    pub fn new() -> Self {
        Self::with_membership(Membership::default())
    }

    /// Creates the storage for a node of a new cluster. All nodes must be given the same voters.
    pub fn with_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self::with_membership(Membership::of_voters(voters))
    }

    /// Creates the storage for a node of a new cluster. All nodes must be given the same membership.
    #[must_use]
    pub fn with_membership(membership: Membership) -> Self {
        let log = InMemoryLog::after(EntryId::ZERO);
        let inner =
            Inner { hard_state: HardState::default(), initial_membership: membership, snapshot: None, log };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Locks the data. Ignores poisoning, because no update is ever left half done.
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends entries, overwriting any existing entries at or after their first index.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if the entries would leave a gap, [`StorageError::Compacted`] if they
    /// would overwrite compacted entries, or [`StorageError::Other`] if the term would decrease.
    pub fn append(&self, entries: &Entries) -> Result<(), StorageError> {
        self.inner().append(entries)
    }

    /// Sets the hard state.
    pub fn set_hard_state(&self, hard_state: HardState) {
        self.inner().hard_state = hard_state;
    }

    /// The hard state as last written.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.inner().hard_state
    }
}

impl Inner {
    fn append(&mut self, entries: &Entries) -> Result<(), StorageError> {
        let Some(first) = entries.first_id() else { return Ok(()) };
        let mut previous = self.log.last_id();
        if first.index != previous.index.next() {
            let index = first.index.previous();
            previous = EntryId { term: self.term(index)?, index };
        }
        if first.term < previous.term {
            let error = format!("entry {first} cannot follow an entry from term {}", previous.term);
            return Err(StorageError::Other(error.into()));
        }
        self.log.replace_tail(previous, entries.clone());
        self.check();
        Ok(())
    }

    /// Checks that the snapshot covers all compacted entries.
    fn check(&self) {
        let base = self.log.base();
        let last = self.snapshot.as_ref().map(|snapshot| snapshot.last).unwrap_or_default();
        debug_assert!(base.index <= last.index, "log starts after {base}, but the snapshot ends at {last}");
        debug_assert!(base.term <= last.term, "log starts after {base}, but the snapshot ends at {last}");
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        match self.log.term(index) {
            Some(term) => Ok(term),
            None if index < self.log.base().index => Err(StorageError::Compacted(index)),
            None => Err(StorageError::Unavailable(index)),
        }
    }
}

impl Storage for MemStorage {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        let inner = self.inner();
        let (snapshot_index, membership) = match &inner.snapshot {
            Some(snapshot) => (snapshot.last.index, &snapshot.membership),
            None => (LogIndex::ZERO, &inner.initial_membership),
        };
        Ok(RaftState { hard_state: inner.hard_state, snapshot_index, membership: membership.clone() })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let inner = self.inner();
        if inner.log.holds(first) {
            return Ok(inner.log.gather(first, max_bytes).slice(first, last));
        }
        match inner.term(first) {
            // `term` succeeds for the log's base, the last compacted entry, but that entry cannot be read.
            Ok(_) | Err(StorageError::Compacted(_)) => Err(StorageError::Compacted(first)),
            Err(error) => Err(error),
        }
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.inner().term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.inner().log.base().index.next())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.inner().log.last_id().index)
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        Ok(self.inner().snapshot.clone())
    }
}

impl StorageWriter for MemStorage {
    type Reader = Self;

    fn reader(&self) -> Self {
        self.clone()
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        let mut inner = self.inner();
        if let Some(snapshot) = &ready.snapshot {
            inner.log = InMemoryLog::after(snapshot.last);
            inner.snapshot = Some(Snapshot::clone(snapshot));
            inner.check();
        }
        for run in &ready.entries {
            inner.append(run)?;
        }
        if let Some(hard_state) = ready.hard_state {
            inner.hard_state = hard_state;
        }
        Ok(())
    }

    /// Does nothing, since staged data is already in memory.
    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn may_block(&self) -> bool {
        false
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        let mut inner = self.inner();
        let last = snapshot.last;
        if last.index <= inner.snapshot.as_ref().map_or(LogIndex::ZERO, |stored| stored.last.index) {
            return Err(StorageError::Compacted(last.index));
        }
        if inner.term(last.index)? != last.term {
            return Err(StorageError::Other(format!("snapshot {last} does not belong to this log").into()));
        }
        let index = LogIndex(last.index.0.saturating_sub(keep));
        inner.snapshot = Some(snapshot);
        if index > inner.log.base().index {
            inner.log.compact(index);
        }
        inner.check();
        Ok(())
    }
}
