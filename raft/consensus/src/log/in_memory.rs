//! The in-memory tail of the log, stored as contiguous, shared runs of entries.

use alloc::{collections::VecDeque, vec::Vec};
use core::mem::take;

use crate::{
    entries::Entries,
    entry::Entry,
    types::{EntryId, LogIndex, Term},
};

/// The maximum capacity, in entries, to preallocate for an open run.
const MAX_USUAL_LENGTH: usize = 256;

/// Contiguous runs of entries. The last run may be open, meaning that the leader can still append to it.
pub(crate) struct InMemoryLog {
    /// The entry just before the first in-memory entry.
    base: EntryId,
    /// The closed runs, oldest first. None of them is empty.
    closed: VecDeque<Entries>,
    /// The last entry of the closed runs, or the base if there are none.
    closed_last: EntryId,
    closed_bytes: usize,
    open: Vec<Entry>,
    /// The capacity, in entries, to preallocate for the next open run.
    usual_length: usize,
    last: EntryId,
}

impl InMemoryLog {
    /// Creates an empty list of runs. The first entry will follow `base`.
    pub(crate) fn after(base: EntryId) -> Self {
        Self {
            base,
            closed: VecDeque::new(),
            closed_last: base,
            closed_bytes: 0,
            open: Vec::new(),
            usual_length: 1,
            last: base,
        }
    }

    /// The entry just before the first in-memory entry.
    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    pub(crate) fn last_id(&self) -> EntryId {
        self.last
    }

    /// Whether the entry at `index` is in memory.
    pub(crate) fn holds(&self, index: LogIndex) -> bool {
        index > self.base.index && index <= self.last.index
    }

    /// The term of the entry at `index`, if that is in memory or is the base.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        // Fast path: most lookups hit one of these cached IDs.
        for known in [self.last, self.closed_last, self.base] {
            if index == known.index {
                return Some(known.term);
            }
        }
        if !self.holds(index) {
            return None;
        }
        if index > self.closed_last.index {
            let offset = usize::try_from(index.0 - self.closed_last.index.next().0).ok()?;
            return self.open.get(offset).map(|entry| entry.id.term);
        }
        self.run_at(index).at(index).map(|entry| entry.id.term)
    }

    /// Appends one entry to the open run.
    #[inline(always)]
    pub(crate) fn push(&mut self, entry: Entry) {
        debug_assert!(entry.id.index == self.last.index.next(), "{} does not follow {}", entry.id, self.last);
        debug_assert!(entry.id.term >= self.last.term, "term regressed from {} to {}", self.last, entry.id);
        self.last = entry.id;
        if self.open.capacity() == 0 {
            self.open.reserve_exact(self.usual_length);
        }
        self.open.push(entry);
    }

    /// Closes the open run, so that it can be shared.
    #[inline]
    pub(crate) fn close(&mut self) {
        if !self.open.is_empty() {
            self.close_open();
        }
    }

    fn close_open(&mut self) {
        self.usual_length = self.open.len().max(self.usual_length / 2).min(MAX_USUAL_LENGTH);
        let run = if self.open.capacity() == 1 {
            // A single entry is moved into its own allocation anyway, so keep the vector for the next entry.
            self.open.pop().map_or(Entries::EMPTY, Entries::of_one)
        } else {
            Entries::from_contiguous(take(&mut self.open))
        };
        let last = self.last;
        self.push_run(run);
        debug_assert!(self.closed_last == last, "closed runs end at {}, expected {last}", self.closed_last);
    }

    fn push_run(&mut self, run: Entries) {
        debug_assert!(
            self.open.is_empty(),
            "cannot add a run while the open run holds {} entries",
            self.open.len()
        );
        if let Some(last) = run.last_id() {
            let first = run.first_index().unwrap_or_default();
            debug_assert!(
                first == self.closed_last.index.next(),
                "run {first} to {last} does not follow {}",
                self.closed_last
            );
            self.closed_last = last;
            self.last = last;
            self.closed_bytes += run.bytes();
            self.closed.push_back(run);
        }
    }

    /// Updates the last entry of the closed runs after some of them were removed.
    fn update_closed_last(&mut self) {
        self.closed_last = self.closed.back().and_then(Entries::last_id).unwrap_or(self.base);
    }

    /// Replaces everything after `previous` with `entries`.
    #[inline]
    pub(crate) fn replace_tail(&mut self, previous: EntryId, entries: Entries) {
        self.close();
        if previous != self.last {
            self.truncate_after(previous);
        }
        self.push_run(entries);
    }

    /// Truncates the log after `previous`. If `previous` is before the base, this also supersedes entries
    /// that are only in storage.
    fn truncate_after(&mut self, previous: EntryId) {
        while self.closed_last.index > previous.index
            && let Some(run) = self.closed.pop_back()
        {
            self.closed_bytes -= run.bytes();
            self.update_closed_last();
            self.push_run(run.slice(self.base.index.next(), previous.index));
        }
        if previous.index < self.base.index {
            self.base = previous;
            self.update_closed_last();
        }
        self.last = previous;
        debug_assert!(
            self.closed_last == previous,
            "truncated after {previous}, but the closed runs end at {}",
            self.closed_last
        );
        self.check_bytes();
    }

    /// Returns the position of the closed run that contains `index`.
    fn position(&self, index: LogIndex) -> usize {
        self.closed.partition_point(|run| run.last_index() < Some(index))
    }

    /// Returns the closed run that contains `index`.
    #[inline]
    pub(crate) fn run_at(&self, index: LogIndex) -> &Entries {
        // There may be thousands of runs, and almost all accesses are to the latest one.
        let latest = self.closed.back().filter(|run| run.first_index() <= Some(index));
        let run = latest.unwrap_or_else(|| &self.closed[self.position(index)]);
        debug_assert!(run.first_index() <= Some(index), "entry {index} is before {run}");
        debug_assert!(run.last_index() >= Some(index), "entry {index} is after {run}");
        run
    }

    /// Returns the closed entries in `first..=last`, one slice per run.
    pub(crate) fn between(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = Entries> {
        let runs = self.closed.range(self.position(first)..);
        runs.map(move |run| run.slice(first, last)).take_while(|run| !run.is_empty())
    }

    /// Appends the closed entries starting at `first` to `entries`, one slice per run.
    pub(crate) fn add_since(&self, first: LogIndex, entries: &mut Vec<Entries>) {
        match self.closed.back() {
            Some(latest) if latest.first_index() == Some(first) => entries.push(latest.clone()),
            _ => entries.extend(self.between(first, self.closed_last.index)),
        }
    }

    /// Returns closed entries starting at `first` as a single run: at most `max_bytes`, but at least one
    /// entry.
    ///
    /// The result is usually a zero-copy slice of one run. When a follower catches up across many small runs,
    /// they are merged, which copies the entries but not their payloads.
    pub(crate) fn gather(&self, first: LogIndex, max_bytes: usize) -> Entries {
        let run = self.run_at(first).slice(first, self.closed_last.index);
        if run.last_index() == Some(self.closed_last.index) || run.bytes() > max_bytes {
            return run.prefix_of_bytes(max_bytes);
        }
        let mut bytes = 0_usize;
        let gathered: Vec<_> = self
            .between(first, self.closed_last.index)
            .flat_map(|run| run.to_vec())
            .take_while(|entry| {
                bytes = bytes.saturating_add(entry.size());
                bytes <= max_bytes || bytes == entry.size()
            })
            .collect();
        Entries::from_contiguous(gathered)
    }

    /// Removes everything up to `index`, which is in memory or is the base.
    pub(crate) fn compact(&mut self, index: LogIndex) {
        self.close();
        let Some(term) = self.term(index) else { return };
        while self.closed.front().is_some_and(|run| run.first_index() <= Some(index))
            && let Some(run) = self.closed.pop_front()
        {
            self.closed_bytes -= run.bytes();
            let rest = run.slice(index.next(), self.last.index);
            if !rest.is_empty() {
                self.closed_bytes += rest.bytes();
                self.closed.push_front(rest);
            }
        }
        self.base = EntryId { term, index };
        self.update_closed_last();
        self.check_bytes();
    }

    /// Removes whole runs up to `index`, oldest first, until at most `max_bytes` are left in memory.
    pub(crate) fn release(&mut self, index: LogIndex, max_bytes: usize) {
        while self.closed_bytes > max_bytes {
            let Some(last) =
                self.closed.front().and_then(Entries::last_id).filter(|last| last.index <= index)
            else {
                break;
            };
            debug_assert!(
                last.index > self.base.index,
                "released run ends at {last}, not after base {}",
                self.base
            );
            self.base = last;
            self.closed_bytes -= self.closed.pop_front().map_or(0, |run| run.bytes());
        }
        // Summing all runs is too expensive on this hot path, so only check the empty case.
        debug_assert!(
            !self.closed.is_empty() || self.closed_bytes == 0,
            "closed_bytes is {}, but there are no closed runs",
            self.closed_bytes
        );
    }

    /// Checks that `closed_bytes` equals the total size of the closed runs.
    fn check_bytes(&self) {
        debug_assert_eq!(
            self.closed_bytes,
            self.closed.iter().map(Entries::bytes).sum::<usize>(),
            "closed_bytes does not match the closed runs"
        );
    }

    /// Checks that the runs are contiguous from the base to the last entry.
    pub(crate) fn check(&self) {
        let Self { base, closed, closed_last, last, .. } = self;
        assert!(base.index <= closed_last.index, "closed runs end at {closed_last}, before base {base}");
        assert!(base.term <= closed_last.term, "term regressed from {base} to {closed_last}");
        assert!(closed_last.term <= last.term, "term regressed from {closed_last} to {last}");
        let open = last.index.0 - closed_last.index.0;
        assert!(
            open == self.open.len() as u64,
            "{open} entries follow {closed_last}, but the open run has {}",
            self.open.len()
        );
        let end = closed.back().map_or(Some(*base), Entries::last_id);
        assert!(end == Some(*closed_last), "last closed run ends at {end:?}, expected {closed_last}");
        let first = closed.front().and_then(Entries::first_index).unwrap_or(base.index.next());
        assert!(first == base.index.next(), "first run starts at {first}, not directly after base {base}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;

    fn run(ids: std::ops::RangeInclusive<u64>, term: u64) -> Entries {
        let entries: Vec<_> = ids.map(|index| Entry::command(EntryId::new(term, index), "x")).collect();
        Entries::try_from(entries).unwrap()
    }

    fn three_runs() -> InMemoryLog {
        let mut runs = InMemoryLog::after(EntryId::new(1, 10));
        runs.replace_tail(EntryId::new(1, 10), run(11..=13, 1));
        runs.replace_tail(EntryId::new(1, 13), run(14..=14, 2));
        runs.replace_tail(EntryId::new(2, 14), run(15..=17, 3));
        runs
    }

    #[test]
    fn new_batch_reserves_the_capacity_of_the_previous_batch() {
        let mut runs = InMemoryLog::after(EntryId::ZERO);
        (1..=50).for_each(|index| runs.push(Entry::command(EntryId::new(1, index), "x")));
        runs.close();
        runs.push(Entry::command(EntryId::new(1, 51), "x"));
        assert!(runs.open.capacity() >= 50);
    }

    #[test]
    fn idle_leader_reserves_no_capacity_for_a_batch() {
        let mut runs = InMemoryLog::after(EntryId::ZERO);
        for length in [1, 50, 50, 1, 1, 7] {
            let last = runs.last_id().index.0;
            for index in (last + 1..).take(length) {
                runs.push(Entry::command(EntryId::new(1, index), "x"));
            }
            runs.close();
            assert_eq!(runs.closed.back().unwrap().len(), length);
            assert!(runs.open.capacity() <= 1, "{} after {length}", runs.open.capacity());
        }
    }

    #[test]
    fn every_entry_is_found_with_its_term() {
        let runs = three_runs();
        let terms: Vec<_> = (9..=18).map(|index| runs.term(LogIndex(index)).map(|term| term.0)).collect();
        let expected = [None, Some(1), Some(1), Some(1), Some(1), Some(2), Some(3), Some(3), Some(3), None];
        assert_eq!(terms, expected);
    }

    #[test]
    fn gathering_crosses_runs_and_stops_at_the_limit() {
        let runs = three_runs();
        let one = Entry::OVERHEAD + 1;
        assert_eq!(runs.gather(LogIndex(13), 3 * one).to_string(), "[13@1 14@2 15@3]");
        assert_eq!(runs.gather(LogIndex(12), 0).to_string(), "[12@1]");
        assert_eq!(runs.gather(LogIndex(11), usize::MAX).len(), 7);
    }

    #[test]
    fn replacing_the_tail_keeps_earlier_entries() {
        let mut runs = three_runs();
        runs.replace_tail(EntryId::new(1, 12), run(13..=13, 4));
        assert_eq!(runs.last_id(), EntryId::new(4, 13));
        assert_eq!(runs.gather(LogIndex(11), usize::MAX).to_string(), "[11@1 12@1 13@4]");
        runs.replace_tail(EntryId::new(1, 8), run(9..=9, 5));
        assert_eq!(runs.base(), EntryId::new(1, 8), "storage's entries 9 and 10 are replaced too");
        assert_eq!(runs.gather(LogIndex(9), usize::MAX).to_string(), "[9@5]");
    }

    #[test]
    fn compaction_splits_a_run() {
        let mut runs = three_runs();
        runs.compact(LogIndex(12));
        assert_eq!(runs.base(), EntryId::new(1, 12));
        assert_eq!(runs.gather(LogIndex(13), usize::MAX).len(), 5);
        runs.compact(LogIndex(17));
        assert_eq!((runs.base(), runs.last_id()), (EntryId::new(3, 17), EntryId::new(3, 17)));
    }

    /// Entries that had been written and applied were never freed, because the remaining entries were
    /// stored in the same buffer.
    /// <https://github.com/etcd-io/etcd/issues/7746>
    #[test]
    fn release_drops_oldest_entries_up_to_limit() {
        let mut runs = three_runs();
        runs.release(LogIndex(14), 0);
        assert_eq!(runs.base(), EntryId::new(2, 14), "entries from 15 onward are still needed");
        let mut roomy = three_runs();
        roomy.release(LogIndex(17), usize::MAX);
        assert_eq!(roomy.base(), EntryId::new(1, 10));
    }

    #[test]
    fn released_entries_are_freed() {
        let payload = Arc::new([0_u8; 1_000]);
        let mut runs = InMemoryLog::after(EntryId::ZERO);
        for index in 1..=10 {
            runs.push(Entry::command(
                EntryId::new(1, index),
                Bytes::from_owner(Shared(Arc::clone(&payload))),
            ));
            runs.close();
        }
        drop(runs.gather(LogIndex(1), usize::MAX));
        assert_eq!(Arc::strong_count(&payload), 1 + 10);
        runs.release(LogIndex(7), 0);
        assert_eq!(Arc::strong_count(&payload), 1 + 3);
    }

    struct Shared(Arc<[u8; 1_000]>);

    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            &*self.0
        }
    }
}
