//! The window of appends that were sent to one follower and are not acknowledged yet.

use alloc::collections::VecDeque;
use core::fmt::Debug;

use crate::types::LogIndex;

/// The appends that were sent and are not acknowledged yet. Their number and their size are limited. A
/// follower limits its forwarded proposals in the same way, with sequence numbers in place of indexes.
#[derive(Clone, Debug)]
pub(crate) struct Inflight<Index = LogIndex> {
    /// The last index and the size of each append, oldest first.
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
    max_appends: usize,
    max_bytes: usize,
}

impl<Index: Copy + Ord + Debug> Inflight<Index> {
    /// Creates an empty window. It always has room for one append, however large that is.
    pub(crate) fn new(max_appends: usize, max_bytes: usize) -> Self {
        Self { appends: VecDeque::new(), bytes: 0, max_appends, max_bytes }
    }

    /// Whether the leader has to wait for an acknowledgement before it sends more.
    pub(crate) fn is_full(&self) -> bool {
        self.appends.len() >= self.max_appends || (self.bytes >= self.max_bytes && !self.appends.is_empty())
    }

    /// Whether all appends are acknowledged.
    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    /// The number of appends that are not acknowledged.
    pub(crate) fn len(&self) -> usize {
        self.appends.len()
    }

    /// The size of all entries that are not acknowledged.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of the largest append that is not acknowledged.
    pub(crate) fn largest(&self) -> usize {
        self.appends.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    /// The last entry of the oldest append that is not acknowledged.
    pub(crate) fn oldest(&self) -> Option<Index> {
        self.appends.front().map(|(last, _)| *last)
    }

    /// Records that an append up to `last` was sent.
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        let newest = self.appends.back().map(|(newest, _)| *newest);
        debug_assert!(newest < Some(last), "an append up to {last:?} follows one up to {newest:?}");
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// The follower has acknowledged everything up to `matched`.
    pub(crate) fn free_to(&mut self, matched: Index) {
        while let Some((_, bytes)) = self.appends.front().copied().filter(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
            self.appends.pop_front();
        }
    }
}

impl Inflight {
    /// Checks that the appends are those between `matched`, the last entry that the follower has
    /// acknowledged, and `next`, the next one to send.
    pub(super) fn check(&self, matched: LogIndex, next: LogIndex) {
        let len = self.len();
        let max = self.max_appends;
        let bytes = self.bytes;
        assert!(len <= max, "{len} appends are not answered, and at most {max} may be");
        match (self.appends.front(), self.appends.back()) {
            (Some((oldest, _)), Some((newest, _))) => {
                assert!(
                    *oldest > matched,
                    "the append up to {oldest} waits for an answer, and {matched} is acknowledged"
                );
                assert!(
                    newest.next() == next,
                    "appends were sent up to {newest}, and the next one begins at {next}"
                );
            }
            _ => assert!(bytes == 0, "no append waits for an answer, and {bytes} bytes do"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_full_by_number_or_by_bytes() {
        let mut window = Inflight::new(2, 100);
        window.push(LogIndex(1), 10);
        assert!(!window.is_full());
        window.push(LogIndex(2), 10);
        assert!(window.is_full());
        window.free_to(LogIndex(1));
        assert!(!window.is_full());
        window.push(LogIndex(3), 95);
        window.free_to(LogIndex(2));
        assert!(!window.is_full());
        window.push(LogIndex(4), 95);
        window.free_to(LogIndex(3));
        assert_eq!((window.len(), window.bytes()), (1, 95), "h2: bytes are given back with the message");
    }
}
