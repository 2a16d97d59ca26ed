//! The specification's log: entry terms and the durable index.

use std::collections::VecDeque;

use quorate_consensus::{EntryId, LogIndex, Term};

/// Only the index and the term of each entry are stored. By Log Matching (§5.3), they identify the entry.
pub(super) struct Log {
    /// The first entry follows this one: the last entry of a snapshot, or nothing.
    base: EntryId,
    terms: Vec<Term>,
    /// The log is durable up to here. Only the leader needs this, and only of itself.
    durable: LogIndex,
    /// Writes in progress: their numbers, and up to where each makes the log durable.
    writes: VecDeque<(u64, LogIndex)>,
    /// The number of the next write.
    pub(super) next_write: u64,
    /// The last entry that was written, or is being written.
    written: LogIndex,
}

impl Log {
    /// Returns the log of a server that has restarted: entries with these terms, after `base`.
    pub(super) fn recovered(base: EntryId, terms: Vec<Term>) -> Self {
        let last = LogIndex(base.index.0 + terms.len() as u64);
        Self { base, terms, durable: last, writes: VecDeque::new(), next_write: 1, written: last }
    }

    pub(super) fn last(&self) -> EntryId {
        let term = self.terms.last().copied().unwrap_or(self.base.term);
        EntryId { term, index: LogIndex(self.base.index.0 + self.terms.len() as u64) }
    }

    /// The term of the entry at `index`, if the log reaches there and was not compacted beyond it.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        match index.0.checked_sub(self.base.index.0)? {
            0 => Some(self.base.term),
            place => self.terms.get(usize::try_from(place - 1).ok()?).copied(),
        }
    }

    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// The last entry at or before `id.index` whose term is at most `id.term`.
    pub(super) fn last_at_most(&self, id: EntryId) -> EntryId {
        let mut index = id.index.min(self.last().index);
        while self.term(index).is_some_and(|term| term > id.term) {
            index = index.previous();
        }
        EntryId { term: self.term(index).unwrap_or_default(), index }
    }

    pub(super) fn push(&mut self, term: Term) {
        self.terms.push(term);
    }

    /// Removes all entries after `index`. What is written of them, or is being written, does not count any
    /// more.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        if index >= self.last().index {
            return;
        }
        self.terms.truncate(usize::try_from(index.0 - self.base.index.0).unwrap_or(usize::MAX));
        self.durable = self.durable.min(index);
        self.written = self.written.min(index);
        self.writes.iter_mut().for_each(|(_, last)| *last = index.min(*last));
    }

    /// A snapshot up to `last` takes the place of the whole log.
    pub(super) fn install(&mut self, last: EntryId) {
        (self.base, self.durable, self.written) = (last, LogIndex::ZERO, LogIndex::ZERO);
        self.terms.clear();
        self.writes.iter_mut().for_each(|(_, last)| *last = LogIndex::ZERO);
    }

    /// Whether a snapshot is still being written.
    pub(super) fn is_installing(&self) -> bool {
        self.durable < self.base.index
    }

    pub(super) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// A `Ready` contains the write with this number, which includes all new entries.
    pub(super) fn begin_write(&mut self, number: u64) {
        self.next_write = number + 1;
        let last = self.last().index;
        if self.written < last {
            self.writes.push_back((number, last));
            self.written = last;
        }
    }

    /// All writes up to this one are durable.
    pub(super) fn finish_writes(&mut self, number: u64) {
        while let Some((_, last)) = self.writes.front().copied().filter(|(begun, _)| *begun <= number) {
            self.durable = self.durable.max(last);
            self.writes.pop_front();
        }
    }
}
