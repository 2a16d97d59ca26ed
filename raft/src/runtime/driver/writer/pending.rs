//! The `Ready`s whose writes are not durable yet.

use std::collections::VecDeque;

use crate::util::push_exact::PushExact as _;

/// The numbers of the `Ready`s that are being written, oldest first. Each says whether it contains anything that must be
/// durable. If not, it only has to wait for those before it.
#[derive(Default)]
pub(crate) struct PendingWrites {
    readys: VecDeque<(u64, bool)>,
}

impl PendingWrites {
    pub(crate) fn push(&mut self, number: u64, must_sync: bool) {
        debug_assert!(
            self.readys.back().is_none_or(|(last, _)| *last < number),
            "pending writes are ordered by their numbers"
        );
        match self.readys.back_mut() {
            // Both wait for the same write. So memory does not grow while a disk is full or slow.
            Some((last, false)) if !must_sync => *last = number,
            Some(_) | None => self.readys.push_exact((number, must_sync)),
        }
    }

    /// Frees the memory that is reserved for the next writes.
    pub(crate) fn shrink(&mut self) {
        self.readys.shrink_to_fit();
    }

    /// Returns how many `Ready`s are waiting.
    pub(crate) fn len(&self) -> usize {
        self.readys.len()
    }

    /// Removes the `Ready`s that need not wait any longer, given that all up to number `written` are durable. Returns the
    /// number of the last one.
    pub(crate) fn take_done(&mut self, written: u64) -> Option<u64> {
        let done =
            self.readys.iter().take_while(|(number, must_sync)| *number <= written || !must_sync).count();
        self.readys.drain(..done).next_back().map(|(number, _)| number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes(readys: &[(u64, bool)]) -> PendingWrites {
        let mut writes = PendingWrites::default();
        readys.iter().for_each(|(number, must_sync)| writes.push(*number, *must_sync));
        writes
    }

    #[test]
    fn what_need_not_be_durable_waits_only_for_what_must() {
        let mut writes = writes(&[(1, false), (2, true), (3, false), (4, true), (5, false)]);
        assert_eq!(writes.take_done(0), Some(1));
        assert_eq!(writes.take_done(1), None);
        assert_eq!(writes.take_done(2), Some(3));
        assert_eq!(writes.take_done(4), Some(5));
    }

    #[test]
    fn readys_that_wait_for_the_same_write_are_kept_once() {
        let mut writes = writes(&[(1, true)]);
        (2..100).for_each(|number| writes.push(number, false));
        assert_eq!(writes.len(), 2);
        assert_eq!(writes.take_done(1), Some(99));
    }

    #[test]
    fn one_report_may_be_of_several() {
        let mut writes = writes(&[(1, true), (2, true), (4, true)]);
        assert_eq!(writes.take_done(3), Some(2));
        assert_eq!(writes.len(), 1);
    }
}
