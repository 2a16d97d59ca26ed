//! Hands out committed entries to be applied, and keeps track of those that the state machine has not applied
//! yet.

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

    pub(crate) fn has_applicable(&self) -> bool {
        let is_behind = self.applying_bytes >= self.max_applying_bytes;
        self.applying < self.applicable() && !is_behind && self.restoring.is_none() && !self.awaits_retry
    }

    /// Has the next `Ready` try again to read an entry that could not be read.
    pub(crate) fn retry_storage(&mut self) {
        self.awaits_retry = false;
    }

    /// Whether a snapshot is durable, and waits to be handed to the state machine. If it were restored
    /// before, a crash could leave the state machine ahead of its log. It also waits for an earlier one, so
    /// that snapshots do not pile up in front of a slow state machine.
    pub(crate) fn has_restore(&self) -> bool {
        self.restore.is_some() && !self.is_installing() && self.applied >= self.last_restore
    }

    /// Hands out that snapshot.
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

    /// Hands out the next committed entries: at most `max_bytes`, but at least one. They are added to
    /// `entries`. If they cannot be read, none of them counts as handed out.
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
        let applicable = self.applicable();
        let mut bytes = 0_usize;
        while self.applying < applicable {
            let first = self.applying.next();
            let bytes_left = max_bytes.saturating_sub(bytes);
            let mut run = if self.memory.holds(first) {
                self.memory.run_at(first).slice(first, applicable)
            } else if bytes > 0 {
                // Heartbeats may wait while storage is read, so each `Ready` reads only one chunk.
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
            // A run that is too large is cut, but the first one keeps at least one entry.
            if weight > bytes_left {
                if bytes > 0 {
                    break;
                }
                run = run.prefix_of_bytes(bytes_left);
                weight = run.bytes();
            }
            // A state machine that misses an entry differs from all others from then on.
            debug_assert_eq!(run.first_index(), Some(first), "the next entry to apply is {first}");
            let Some(last) = run.last_index() else { break };
            debug_assert!(last <= applicable, "entry {last} may not be applied yet, only up to {applicable}");
            self.applying = last;
            if let Some(command) = run.iter().rfind(|entry| entry.kind() == EntryKind::Normal) {
                self.last_work = command.id.index;
            }
            bytes += weight;
            entries.push(run);
        }
        debug_assert!(
            self.applying > before || self.awaits_retry,
            "there are entries to apply after {before}, and none was handed out"
        );
        if self.applying > before {
            self.record_applying(bytes);
        }
        Ok(())
    }

    /// Limits the memory of entries that wait for a slow state machine. They are read back from storage.
    #[cold]
    fn release_backlog(&mut self) {
        self.memory.release(self.applicable(), self.max_applying_bytes.max(self.max_bytes_in_memory));
    }

    /// Handles `error`, with which the next entries could not be read. If storage has compacted them, for
    /// example because one was damaged, the state machine is restored from the stored snapshot instead.
    /// Returns that snapshot.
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

    /// Records that the latest entries, of `bytes` in all, were handed out to be applied.
    fn record_applying(&mut self, bytes: usize) {
        let last = self.applying;
        debug_assert!(
            self.batches.back().is_none_or(|(before, _)| *before < last),
            "the batch up to {last} does not follow the one before it"
        );
        self.batches.push_back((last, bytes));
        self.applying_bytes += bytes;
    }

    /// Returns how far the log is applied if the state machine has done its work up to `index`.
    pub(crate) fn applied_with(&self, index: LogIndex) -> LogIndex {
        if index >= self.last_work { self.applying } else { index }
    }

    /// The state machine has applied everything up to `index`. Releases the memory of entries that are not
    /// needed any more.
    pub(crate) fn on_applied(&mut self, index: LogIndex) {
        debug_assert!(
            index <= self.applying,
            "{index} is applied, and only {} was handed out",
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

    /// Drops the entries up to `last` from memory, as far as they are applied and durable.
    pub(crate) fn release(&mut self, last: LogIndex) {
        self.memory.compact(last.min(self.applied).min(self.durable()));
    }

    /// Checks that the batches are those that were handed out and are not applied yet.
    pub(super) fn check_batches(&self) {
        let applied = self.applied;
        let applying = self.applying;
        let bytes: usize = self.batches.iter().map(|(_, bytes)| bytes).sum();
        assert!(
            bytes == self.applying_bytes,
            "the batches have {bytes} bytes, and {} were counted",
            self.applying_bytes
        );
        if let (Some((first, _)), Some((last, _))) = (self.batches.front(), self.batches.back()) {
            assert!(*first > applied, "the batch up to {first} is applied, as everything up to {applied}");
            assert!(
                *last <= applying,
                "the batch up to {last} was handed out, and only {applying} counts as such"
            );
        }
    }
}
