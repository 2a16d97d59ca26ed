//! Dispatches committed entries to the state machine, and tracks them until they are applied.

use alloc::{boxed::Box, vec::Vec};

use super::{CHUNK_BYTES, Log, stored_entries};
use crate::{
    entries::Entries,
    entry::EntryKind,
    storage::{Snapshot, StorageError},
    types::LogIndex,
};

impl Log {
    /// The last entry that may be applied now: it must be committed, and durable on this node.
    fn applicable(&self) -> LogIndex {
        self.committed.min(self.durable())
    }

    /// The last applicable entry that the driver does not hold back.
    #[inline]
    fn dispatchable(&self) -> LogIndex {
        self.applicable().min(self.apply_limit)
    }

    pub(crate) fn limit_apply(&mut self, last: Option<LogIndex>) {
        self.apply_limit = last.unwrap_or(LogIndex(u64::MAX));
    }

    #[inline]
    pub(crate) fn has_applicable(&self) -> bool {
        let is_behind = self.applying_bytes >= self.max_applying_bytes;
        self.applying < self.dispatchable() && !is_behind && self.restoring.is_none() && !self.awaits_retry
    }

    /// Lets the next `Ready` retry a failed storage read.
    pub(crate) fn retry_storage(&mut self) {
        self.awaits_retry = false;
    }

    /// Whether a snapshot is ready to be restored. The snapshot must be durable first, or a crash could leave
    /// the state machine ahead of its log. Any earlier restore must also have completed, so that snapshots do
    /// not queue up for a slow state machine.
    pub(crate) fn has_restore(&self) -> bool {
        self.restore.is_some() && !self.is_installing() && self.applied >= self.last_restore
    }

    /// Dispatches the pending snapshot to the state machine.
    pub(crate) fn take_restore(&mut self) -> Option<Box<Snapshot>> {
        let snapshot = self.restore.take()?;
        self.applying = snapshot.last.index;
        self.last_restore = snapshot.last.index;
        self.last_work = snapshot.last.index;
        Some(snapshot)
    }

    /// Whether the state machine still has to be restored from a snapshot.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// Appends the next committed entries to `entries` and marks them as dispatched: at most `max_bytes`, but
    /// at least one entry. If the read fails, none are marked.
    pub(crate) fn take_applicable(
        &mut self,
        max_bytes: usize,
        entries: &mut Vec<Entries>,
    ) -> Result<(), StorageError> {
        if !self.has_applicable() {
            if self.applying < self.applicable() {
                self.release_backlog();
            }
            return Ok(());
        }
        let before = self.applying;
        let applicable = self.dispatchable();
        let mut bytes = 0_usize;
        while self.applying < applicable {
            let first = self.applying.next();
            let bytes_left = max_bytes.saturating_sub(bytes);
            let mut run = if self.memory.holds(first) {
                self.memory.run_at(first).slice(first, applicable)
            } else if bytes > 0 {
                // Storage reads can delay heartbeats, so each `Ready` reads only one chunk.
                break;
            } else {
                let last = applicable.min(self.memory.base().index);
                match stored_entries(&*self.storage, first, last, max_bytes.min(CHUNK_BYTES)) {
                    Err(error) if error.is_temporary() => {
                        self.awaits_retry = true;
                        break;
                    }
                    run => run?,
                }
            };
            let mut weight = run.bytes();
            // Stop at the size limit, but always return at least one entry.
            if weight > bytes_left {
                if bytes > 0 {
                    break;
                }
                run = run.prefix_of_bytes(bytes_left);
                weight = run.bytes();
            }
            // Skipping an entry would make the state machine diverge permanently.
            debug_assert_eq!(run.first_index(), Some(first), "the next entry to apply must be {first}");
            let Some(last) = run.last_index() else { break };
            debug_assert!(
                last <= applicable,
                "entry {last} is beyond the last applicable index {applicable}"
            );
            self.applying = last;
            if let Some(command) = run.iter().rfind(|entry| entry.kind() == EntryKind::Normal) {
                self.last_work = command.id.index;
            }
            bytes += weight;
            entries.push(run);
        }
        debug_assert!(
            self.applying > before || self.awaits_retry,
            "entries after {before} are ready to apply, but none were dispatched"
        );
        if self.applying > before {
            self.record_applying(bytes);
        }
        Ok(())
    }

    /// Bounds the memory used by a slow state machine's backlog. Evicted entries are read back from storage.
    #[cold]
    fn release_backlog(&mut self) {
        self.memory.release(self.applicable(), self.max_applying_bytes.max(self.max_bytes_in_memory));
    }

    /// Handles an `error` from reading the next entries to apply. If storage compacted them, for example
    /// because one was corrupt, schedules a restore from the stored snapshot and returns that snapshot.
    #[cold]
    pub(crate) fn restore_stored(&mut self, error: StorageError) -> Result<Snapshot, StorageError> {
        let StorageError::Compacted(_) = error else { return Err(error) };
        let next = self.applying.next()..=self.applicable();
        let snapshot =
            self.storage.snapshot()?.filter(|stored| next.contains(&stored.last.index)).ok_or(error)?;
        self.restoring = Some(snapshot.last.index);
        self.restore = Some(Box::new(snapshot.clone()));
        Ok(snapshot)
    }

    /// Records that a batch of `bytes` bytes was dispatched to the state machine.
    fn record_applying(&mut self, bytes: usize) {
        let last = self.applying;
        debug_assert!(
            self.batches.back().is_none_or(|(before, _)| *before < last),
            "batch ending at {last} does not follow the previous batch"
        );
        self.batches.push_back((last, bytes));
        self.applying_bytes += bytes;
    }

    /// Returns the effective applied index once the state machine reaches `index`. Trailing entries that need
    /// no state machine work count as applied.
    pub(crate) fn applied_with(&self, index: LogIndex) -> LogIndex {
        if index >= self.last_work { self.applying } else { index }
    }

    /// Advances the applied index to `index`, and frees entries that are no longer needed.
    pub(crate) fn on_applied(&mut self, index: LogIndex) {
        debug_assert!(
            index <= self.applying,
            "applied index {index} is beyond applying index {}",
            self.applying
        );
        self.applied = self.applied.max(index);
        if self.applied == self.applying {
            self.batches.clear();
            self.applying_bytes = 0;
        }
        while let Some((_, bytes)) = self.batches.front().filter(|(last, _)| *last <= self.applied) {
            self.applying_bytes -= bytes;
            self.batches.pop_front();
        }
        if self.restoring.is_some_and(|last| self.applied >= last) {
            self.restoring = None;
        }
        let keep_after = self.applied.min(self.durable());
        self.memory.release(keep_after, self.max_bytes_in_memory);
    }

    /// Evicts applied, durable entries up to `last` from memory.
    pub(crate) fn release(&mut self, last: LogIndex) {
        self.memory.compact(last.min(self.applied).min(self.durable()));
    }

    /// Checks that `batches` tracks the dispatched but unapplied entries.
    pub(super) fn check_batches(&self) {
        let applied = self.applied;
        let applying = self.applying;
        let bytes: usize = self.batches.iter().map(|(_, bytes)| bytes).sum();
        assert!(
            bytes == self.applying_bytes,
            "batches total {bytes} bytes, but applying_bytes is {}",
            self.applying_bytes
        );
        if let (Some((first, _)), Some((last, _))) = (self.batches.front(), self.batches.back()) {
            assert!(*first > applied, "batch ending at {first} is still pending at applied index {applied}");
            assert!(*last <= applying, "batch ending at {last} is beyond applying index {applying}");
        }
    }
}
