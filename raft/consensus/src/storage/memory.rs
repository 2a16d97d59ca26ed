//! Storage in memory, for tests, benchmarks, and clusters that may lose their data.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{HardState, InitialState, Snapshot, SnapshotData, Storage, StorageError, StorageWriter};
use crate::{
    entries::Entries,
    log::in_memory::InMemoryLog,
    quorum::Membership,
    ready::Ready,
    types::{EntryId, LogIndex, NodeId, Term},
};

/// A log in memory. Clones are handles to the same log.
///
/// It can be used again by another [`RawNode`](crate::RawNode), but it ends with the process. A node that starts with
/// an empty one has forgotten its votes, and must not use its old id.
#[derive(Clone)]
pub struct MemStorage {
    inner: Arc<Mutex<Inner>>,
}

// The fields are in memory in this order, with those first that every write touches.
#[repr(C)]
struct Inner {
    hard_state: HardState,
    log: InMemoryLog,
    membership: Membership,
    /// The snapshot contains everything up to the base of `log`, and possibly more.
    snapshot: Option<Snapshot>,
}

impl Default for MemStorage {
    fn default() -> Self {
        Self::new()
    }
}

impl MemStorage {
    /// Creates empty storage, for a node that joins a running cluster. The node learns who the members are from the
    /// first [change of membership](crate::RawNode::apply_conf_change) in the log, or from a snapshot.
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
        let inner = Inner { hard_state: HardState::default(), membership, snapshot: None, log };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Locks the data. If another thread has panicked while it held the lock, that does not matter, because no change
    /// is ever left half done.
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends entries. They replace everything from the index of the first one on.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if they would leave a gap, [`StorageError::Compacted`] if they would
    /// replace what the snapshot holds, [`StorageError::Io`] if terms would go down.
    pub fn append(&self, entries: &Entries) -> Result<(), StorageError> {
        self.inner().append(entries)
    }

    /// Sets the hard state.
    pub fn set_hard_state(&self, hard_state: HardState) {
        self.inner().hard_state = hard_state;
    }

    /// Sets the membership as of the last entry that the state machine will remember after a restart:
    /// [`Config::applied`](crate::Config::applied), or what the snapshot holds.
    pub fn set_membership(&self, membership: Membership) {
        self.inner().membership = membership;
    }

    /// The hard state as last written.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.inner().hard_state
    }

    /// Creates a snapshot from `data`, which is the state as of the entry at `index`. The log does not change.
    ///
    /// # Errors
    /// [`StorageError`] if that entry is not in the log.
    pub fn create_snapshot(
        &self,
        index: LogIndex,
        data: impl Into<SnapshotData>,
    ) -> Result<Snapshot, StorageError> {
        let mut inner = self.inner();
        let last = EntryId { term: inner.term(index)?, index };
        let snapshot = Snapshot { last, membership: inner.membership.clone(), data: data.into() };
        inner.snapshot = Some(snapshot.clone());
        inner.check();
        Ok(snapshot)
    }

    /// Removes all entries up to `index`, which the snapshot must contain.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if it does not.
    pub fn compact_to(&self, index: LogIndex) -> Result<(), StorageError> {
        let mut inner = self.inner();
        if inner.snapshot.as_ref().is_none_or(|snapshot| snapshot.last.index < index) {
            return Err(StorageError::Unavailable(index));
        }
        inner.log.compact(index);
        inner.check();
        Ok(())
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
            return Err(terms_go_down(previous, first));
        }
        self.log.replace_tail(previous, entries.clone());
        self.check();
        Ok(())
    }

    /// Checks that the snapshot contains everything that is not in the log any more.
    fn check(&self) {
        let (base, last) =
            (self.log.base(), self.snapshot.as_ref().map(|snapshot| snapshot.last).unwrap_or_default());
        debug_assert!(
            base.index <= last.index,
            "the log begins after {base}, and the snapshot ends at {last}"
        );
        debug_assert!(base.term <= last.term, "the log begins after {base}, and the snapshot ends at {last}");
    }

    fn install(&mut self, snapshot: &Snapshot) {
        self.log = InMemoryLog::after(snapshot.last);
        self.membership = snapshot.membership.clone();
        self.snapshot = Some(snapshot.clone());
        self.check();
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        match self.log.term(index) {
            Some(term) => Ok(term),
            None if index < self.log.base().index => Err(StorageError::Compacted(index)),
            None => Err(StorageError::Unavailable(index)),
        }
    }
}

fn terms_go_down(previous: EntryId, first: EntryId) -> StorageError {
    std::io::Error::other(format!("entry {first} cannot follow one of term {}", previous.term)).into()
}

impl Storage for MemStorage {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let inner = self.inner();
        Ok(InitialState { hard_state: inner.hard_state, membership: inner.membership.clone() })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let inner = self.inner();
        if inner.log.holds(first) {
            return Ok(inner.log.gather(first, max_bytes).slice(first, last));
        }
        match inner.term(first) {
            // The base has a term, but its entry is in the snapshot.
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

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        self.inner().snapshot.clone().ok_or(StorageError::SnapshotTemporarilyUnavailable)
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
            inner.install(snapshot);
        }
        for run in &ready.entries {
            inner.append(run)?;
        }
        if let Some(hard_state) = ready.hard_state {
            inner.hard_state = hard_state;
        }
        Ok(())
    }

    /// Nothing has to be done, since staged data are in memory already.
    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn waits_for_device(&self) -> bool {
        false
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        let mut inner = self.inner();
        let index = LogIndex(snapshot.last.index.0.saturating_sub(keep));
        // A state machine that starts again begins with the snapshot.
        inner.membership = snapshot.membership.clone();
        inner.snapshot = Some(snapshot);
        if index > inner.log.base().index {
            inner.log.compact(index);
        }
        inner.check();
        Ok(())
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        Ok(self.inner().snapshot.clone())
    }
}
