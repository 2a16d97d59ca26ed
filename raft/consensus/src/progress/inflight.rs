//! The flow control window for appends to one follower.

use alloc::collections::VecDeque;
use core::fmt::Debug;

use crate::types::LogIndex;

/// A window of unacknowledged appends, limited by count and size. Followers also use it for forwarded
/// proposals, with sequence numbers in place of indexes.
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

    /// Whether the leader must wait for an acknowledgment before sending more.
    pub(crate) fn is_full(&self) -> bool {
        self.appends.len() >= self.max_appends || (self.bytes >= self.max_bytes && !self.appends.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    /// The number of in-flight appends.
    pub(crate) fn len(&self) -> usize {
        self.appends.len()
    }

    /// The total size of the in-flight entries.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of the largest in-flight append.
    pub(crate) fn largest(&self) -> usize {
        self.appends.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    /// The last index of the oldest in-flight append.
    pub(crate) fn oldest(&self) -> Option<Index> {
        self.appends.front().map(|(last, _)| *last)
    }

    /// Records that an append up to `last` was sent.
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        let newest = self.appends.back().map(|(newest, _)| *newest);
        debug_assert!(
            newest < Some(last),
            "append ends at {last:?}, not after the previous append at {newest:?}"
        );
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Frees the window slots of all appends up to `matched`.
    pub(crate) fn free_to(&mut self, matched: Index) {
        while let Some((_, bytes)) = self.appends.front().copied().filter(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
            self.appends.pop_front();
        }
    }
}

impl Inflight {
    /// Checks that the in-flight appends span the range between the match index and the next index.
    pub(super) fn check(&self, matched: LogIndex, next: LogIndex) {
        let len = self.len();
        let max = self.max_appends;
        let bytes = self.bytes;
        assert!(len <= max, "{len} in-flight appends exceed the limit of {max}");
        match (self.appends.front(), self.appends.back()) {
            (Some((oldest, _)), Some((newest, _))) => {
                assert!(
                    *oldest > matched,
                    "append ending at {oldest} is in flight, but the match index is {matched}"
                );
                assert!(
                    newest.next() == next,
                    "in-flight appends end at {newest}, but the next index is {next}"
                );
            }
            _ => assert!(bytes == 0, "empty window still counts {bytes} bytes"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_limited_by_count_and_bytes() {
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
        assert_eq!((window.len(), window.bytes()), (1, 95), "H2: freeing an append must free its bytes");
    }
}
