//! Tracks which entries are being written, and how far the log is durable.

use alloc::collections::VecDeque;

use crate::types::{LogIndex, Tick};

/// The writes that were handed out with `Ready`s.
///
/// Writes are numbered, and finish in that order. They are reported by their numbers, and not by the entries
/// that they contain. Suppose that the end of the log is overwritten, and then overwritten again with the
/// first entries. It has the same entry ids as at first, but the disk may be two writes behind.
pub(super) struct Unstable {
    next_number: u64,
    /// The last entry that was handed out to be written.
    dispatched: LogIndex,
    /// The writes that are in progress and change the log, oldest first.
    pending: VecDeque<PendingWrite>,
    /// The log is durable up to this index.
    durable: LogIndex,
    /// The number of the latest write that replaces entries.
    replacing: u64,
    /// The oldest write at the last tick: its number, and the tick in which it was first the oldest.
    oldest: (u64, Tick),
}

struct PendingWrite {
    number: u64,
    /// The last entry that is durable when this write is done. Entries that a later write replaces do not
    /// count.
    last: LogIndex,
}

impl Unstable {
    /// Creates this for a log that is durable up to `last`.
    pub(super) fn after(last: LogIndex) -> Self {
        Self {
            next_number: 1,
            dispatched: last,
            pending: VecDeque::new(),
            durable: last,
            replacing: 0,
            oldest: (0, Tick::default()),
        }
    }

    /// The number of the write that the next Ready will hand out.
    pub(super) fn next_number(&self) -> u64 {
        self.next_number
    }

    pub(super) fn dispatched(&self) -> LogIndex {
        self.dispatched
    }

    /// The index up to which the current log is durable.
    pub(super) fn durable(&self) -> LogIndex {
        self.durable
    }

    pub(super) fn are_in_progress(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a write that replaces entries is in progress, or will follow those that are.
    pub(super) fn are_replacing(&self) -> bool {
        self.pending.front().is_some_and(|write| write.number <= self.replacing)
    }

    /// The entries from `index` on are replaced.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        self.replacing = self.next_number;
        self.dispatched = self.dispatched.min(index.previous());
        self.durable = self.durable.min(index.previous());
        // Writes that are in progress now only count for the entries before `index`.
        for write in &mut self.pending {
            write.last = write.last.min(index.previous());
        }
    }

    /// Called once for each tick. Returns since when the oldest write has been in progress, if there is one.
    ///
    /// Only ticks track the time. The writes themselves need not, and there may be thousands of them between
    /// two ticks.
    pub(super) fn tick(&mut self, now: Tick) -> Option<Tick> {
        let number = self.pending.front()?.number;
        let (before, since) = self.oldest;
        debug_assert!(
            number >= before,
            "write {number} is the oldest one, and write {before} was it earlier"
        );
        debug_assert!(since <= now, "write {before} is under way since {since:?}, which is after {now:?}");
        if before != number {
            self.oldest = (number, now);
        }
        Some(self.oldest.1)
    }

    /// A snapshot replaces the log up to `index`. Until it is written, nothing counts as durable.
    pub(super) fn install(&mut self, index: LogIndex) {
        self.truncate(LogIndex(1));
        self.dispatched = index;
    }

    /// Starts a write of all entries up to `last`, and returns its number.
    pub(super) fn begin(&mut self, last: LogIndex) -> u64 {
        debug_assert!(last >= self.dispatched, "a write up to {last} follows one up to {}", self.dispatched);
        let number = self.begin_without_entries();
        self.pending.push_back(PendingWrite { number, last });
        self.dispatched = last;
        number
    }

    /// Starts a write without entries, and returns its number.
    pub(super) fn begin_without_entries(&mut self) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        number
    }

    /// The last entry of each write in progress up to this number.
    #[inline]
    pub(super) fn ends_up_to(&self, number: u64) -> impl Iterator<Item = LogIndex> {
        self.pending.iter().take_while(move |write| write.number <= number).map(|write| write.last)
    }

    /// All writes up to this number are durable. Numbers may be left out, or be reported twice. Returns
    /// whether more of the log is durable than before.
    pub(super) fn finish(&mut self, number: u64) -> bool {
        let before = self.durable;
        while let Some(write) = self.pending.front().filter(|write| write.number <= number) {
            self.durable = before.max(write.last);
            self.pending.pop_front();
        }
        self.durable > before
    }

    /// Checks that the writes follow one another, between what is durable and what was handed out.
    pub(super) fn check(&self) {
        let Self { durable, dispatched, next_number, .. } = self;
        assert!(
            durable <= dispatched,
            "{durable} is durable, and only {dispatched} was handed out to be written"
        );
        let (Some(first), Some(last)) = (self.pending.front(), self.pending.back()) else { return };
        assert!(
            first.number <= last.number,
            "write {} is under way before write {}",
            first.number,
            last.number
        );
        assert!(
            last.number < *next_number,
            "write {} is under way, and the next one is {next_number}",
            last.number
        );
        assert!(
            first.last >= *durable,
            "write {} ends at {}, and {durable} is durable",
            first.number,
            first.last
        );
        assert!(last.last <= *dispatched, "write {} ends at {}, beyond {dispatched}", last.number, last.last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c4_an_overwritten_tail_counts_only_when_its_last_write_is_done() {
        let mut writes = Unstable::after(LogIndex(5));
        let first = writes.begin(LogIndex(8));
        // Another leader replaces 7 and 8; then the first one's entries come back.
        writes.truncate(LogIndex(7));
        let second = writes.begin(LogIndex(7));
        writes.truncate(LogIndex(7));
        let third = writes.begin(LogIndex(8));

        writes.finish(first);
        assert_eq!(writes.durable(), LogIndex(6), "the disk holds 7 and 8, but will lose them once more");
        writes.finish(second);
        assert_eq!(writes.durable(), LogIndex(6));
        writes.finish(third);
        assert_eq!(writes.durable(), LogIndex(8));
    }

    #[test]
    fn c7_late_write_report_does_not_lower_the_durable_index() {
        let mut writes = Unstable::after(LogIndex(0));
        let first = writes.begin(LogIndex(1));
        let second = writes.begin(LogIndex(2));
        writes.finish(second);
        assert_eq!(writes.durable(), LogIndex(2));
        writes.finish(first);
        assert_eq!(writes.durable(), LogIndex(2));
    }

    #[test]
    fn c8_first_of_two_pending_snapshots_makes_nothing_durable() {
        let mut writes = Unstable::after(LogIndex(3));
        writes.install(LogIndex(10));
        let first = writes.begin(LogIndex(10));
        writes.install(LogIndex(20));
        let second = writes.begin(LogIndex(22));
        writes.finish(first);
        assert_eq!(writes.durable(), LogIndex(0));
        writes.finish(second);
        assert_eq!(writes.durable(), LogIndex(22));
    }
}
