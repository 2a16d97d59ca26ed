//! Tracks in-flight log writes and the durable index.

use alloc::collections::VecDeque;

use crate::types::{LogIndex, Tick};

/// The log writes dispatched through `Ready`s.
///
/// Writes are numbered and complete in order. Completion is reported by write number rather than entry ID to
/// avoid an ABA problem: if the log tail is overwritten and then overwritten again with the original entries,
/// the IDs are unchanged, but the disk may be two writes behind.
pub(super) struct Unstable {
    next_number: u64,
    /// The last entry dispatched for writing.
    dispatched: LogIndex,
    /// In-flight writes that modify the log, oldest first.
    pending: VecDeque<PendingWrite>,
    /// The log is durable up to this index.
    durable: LogIndex,
    /// The number of the latest write that replaces entries.
    replacing: u64,
    /// The number of the oldest in-flight write as of the last tick, and the tick at which it became the
    /// oldest.
    oldest: (u64, Tick),
}

struct PendingWrite {
    number: u64,
    /// The last entry that is durable when this write is done. Entries that a later write replaces do not
    /// count.
    last: LogIndex,
}

impl Unstable {
    /// Creates the tracker for a log that is durable up to `last`.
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

    /// The write number of the next `Ready`.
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

    /// Whether a write that overwrites entries is in flight, or queued behind in-flight writes.
    pub(super) fn are_replacing(&self) -> bool {
        self.pending.front().is_some_and(|write| write.number <= self.replacing)
    }

    /// Records that the entries starting at `index` are being overwritten.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        self.replacing = self.next_number;
        self.dispatched = self.dispatched.min(index.previous());
        self.durable = self.durable.min(index.previous());
        // Writes that are in progress now only count for the entries before `index`.
        for write in &mut self.pending {
            write.last = write.last.min(index.previous());
        }
    }

    /// Called once per tick. Returns the tick since which the oldest in-flight write has been the oldest, or
    /// `None` if no write is in flight.
    ///
    /// Time is sampled per tick rather than per write, because there may be thousands of writes per tick.
    pub(super) fn tick(&mut self, now: Tick) -> Option<Tick> {
        let number = self.pending.front()?.number;
        let (before, since) = self.oldest;
        debug_assert!(number >= before, "oldest write regressed from {before} to {number}");
        debug_assert!(since <= now, "write {before} started in the future: {since:?} > {now:?}");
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
        debug_assert!(
            last >= self.dispatched,
            "write ends at {last}, before the previous write's end {}",
            self.dispatched
        );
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

    /// The last index of each in-flight write up to `number`.
    #[inline]
    pub(super) fn ends_up_to(&self, number: u64) -> impl Iterator<Item = LogIndex> {
        self.pending.iter().take_while(move |write| write.number <= number).map(|write| write.last)
    }

    /// Marks all writes up to `number` as durable. Numbers may be skipped or reported twice. Returns whether
    /// the durable index advanced.
    pub(super) fn finish(&mut self, number: u64) -> bool {
        let before = self.durable;
        while let Some(write) = self.pending.front().filter(|write| write.number <= number) {
            self.durable = before.max(write.last);
            self.pending.pop_front();
        }
        self.durable > before
    }

    /// Checks that in-flight writes are ordered, and lie between the durable and dispatched indexes.
    pub(super) fn check(&self) {
        let Self { durable, dispatched, next_number, .. } = self;
        assert!(durable <= dispatched, "durable index {durable} is beyond dispatched index {dispatched}");
        let (Some(first), Some(last)) = (self.pending.front(), self.pending.back()) else { return };
        assert!(
            first.number <= last.number,
            "writes are out of order: {} precedes {}",
            first.number,
            last.number
        );
        assert!(
            last.number < *next_number,
            "write {} is in flight, but the next write number is {next_number}",
            last.number
        );
        assert!(
            first.last >= *durable,
            "write {} ends at {}, before durable index {durable}",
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
    fn overwritten_tail_is_durable_only_after_last_write() {
        let mut writes = Unstable::after(LogIndex(5));
        let first = writes.begin(LogIndex(8));
        // Another leader replaces 7 and 8; then the first one's entries come back.
        writes.truncate(LogIndex(7));
        let second = writes.begin(LogIndex(7));
        writes.truncate(LogIndex(7));
        let third = writes.begin(LogIndex(8));

        writes.finish(first);
        assert_eq!(writes.durable(), LogIndex(6), "7 and 8 are on disk, but will be overwritten");
        writes.finish(second);
        assert_eq!(writes.durable(), LogIndex(6));
        writes.finish(third);
        assert_eq!(writes.durable(), LogIndex(8));
    }

    #[test]
    fn stale_write_report_does_not_lower_durable_index() {
        let mut writes = Unstable::after(LogIndex(0));
        let first = writes.begin(LogIndex(1));
        let second = writes.begin(LogIndex(2));
        writes.finish(second);
        assert_eq!(writes.durable(), LogIndex(2));
        writes.finish(first);
        assert_eq!(writes.durable(), LogIndex(2));
    }

    #[test]
    fn superseded_snapshot_write_makes_nothing_durable() {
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
