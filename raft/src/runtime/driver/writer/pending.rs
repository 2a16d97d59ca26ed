//! Actions that have to wait until a write is durable.

use std::collections::VecDeque;

use crate::{
    consensus::{EntryId, Envelope, SnapshotData},
    util::push_exact::PushExact as _,
};

/// `Ready`s that are being written, oldest first, with the actions that follow.
#[derive(Default)]
pub(crate) struct PendingWrites {
    readys: VecDeque<PendingWrite>,
}

/// A `Ready` that waits for its own write, or for those before it.
pub(crate) struct PendingWrite {
    /// The number of the `Ready`.
    pub(crate) number: u64,
    /// Whether it contains anything that must be durable. If not, it only has to wait for those before it.
    pub(crate) must_sync: bool,
    /// Messages that may be sent only when the write is durable.
    pub(crate) messages: Vec<Envelope>,
    /// A snapshot from which the state machine is restored when the write is durable.
    pub(crate) restore: Option<(EntryId, SnapshotData)>,
}

impl PendingWrite {
    fn has_same_effect(&self, other: &Self) -> bool {
        let only_says = |write: &Self| !write.must_sync && write.restore.is_none();
        only_says(self) && only_says(other) && self.messages == other.messages
    }
}

impl PendingWrites {
    pub(crate) fn push(&mut self, write: PendingWrite) {
        debug_assert!(
            self.readys.back().is_none_or(|last| last.number < write.number),
            "pending writes are ordered by their numbers"
        );
        // A leader repeats its question to a follower whose disk is full or slow, and gets the same answer each time.
        // Keep the answer only once, so that memory does not grow for as long as this takes.
        if let Some(last) = self.readys.back_mut()
            && last.has_same_effect(&write)
        {
            last.number = write.number;
            return;
        }
        self.readys.push_exact(write);
    }

    /// Frees the memory that is reserved for the next writes.
    pub(crate) fn shrink(&mut self) {
        self.readys.shrink_to_fit();
    }

    /// Returns how many `Ready`s are waiting.
    pub(crate) fn len(&self) -> usize {
        self.readys.len()
    }

    /// Takes the next `Ready` that need not wait any longer, given that all up to number `written` are durable.
    pub(crate) fn take_done(&mut self, written: u64) -> Option<PendingWrite> {
        let is_done = |write: &PendingWrite| write.number <= written || !write.must_sync;
        if self.readys.front().is_some_and(is_done) { self.readys.pop_front() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{LogIndex, Message, NodeId, Term};

    fn done(writes: &mut PendingWrites, written: u64) -> Vec<u64> {
        std::iter::from_fn(|| writes.take_done(written)).map(|write| write.number).collect()
    }

    fn writes(readys: &[(u64, bool)]) -> PendingWrites {
        let mut writes = PendingWrites::default();
        for &(number, must_sync) in readys {
            writes.push(PendingWrite { number, must_sync, messages: Vec::new(), restore: None });
        }
        writes
    }

    #[test]
    fn what_need_not_be_durable_waits_only_for_what_must() {
        let mut writes = writes(&[(1, false), (2, true), (3, false), (4, true), (5, false)]);
        assert_eq!(done(&mut writes, 0), [1]);
        assert_eq!(done(&mut writes, 1), [0; 0]);
        assert_eq!(done(&mut writes, 2), [2, 3]);
        assert_eq!(done(&mut writes, 4), [4, 5]);
    }

    #[test]
    fn an_answer_that_is_given_again_and_again_is_kept_once() {
        let mut writes = writes(&[(1, true)]);
        for number in 2..100 {
            let message = Message::AppendAccepted { matched: LogIndex(number / 50) };
            let messages = vec![Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), message }];
            writes.push(PendingWrite { number, must_sync: false, messages, restore: None });
        }
        assert_eq!(writes.len(), 3);
        assert_eq!(done(&mut writes, 1), [1, 49, 99]);
    }

    #[test]
    fn one_report_may_be_of_several() {
        let mut writes = writes(&[(1, true), (2, true), (4, true)]);
        assert_eq!(done(&mut writes, 3), [1, 2]);
        assert_eq!(writes.len(), 1);
    }
}
