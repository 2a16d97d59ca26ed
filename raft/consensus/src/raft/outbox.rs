//! Messages that the driver has not taken yet.

use alloc::{collections::VecDeque, vec::Vec};

use crate::message::Envelope;

/// Buffers outgoing messages until the driver takes them.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Messages for the next `Ready`.
    pub(crate) immediate: Vec<Envelope>,
    /// Votes and acknowledgments, oldest first, each with the number of the write it waits for. A follower
    /// typically holds a single acknowledgment.
    pub(crate) held: VecDeque<(u64, Envelope)>,
    /// All writes up to this number are durable.
    pub(crate) persisted: u64,
}

impl Outbox {
    /// Holds a message back until the write with this number is durable.
    #[inline]
    pub(crate) fn hold(&mut self, write: u64, envelope: Envelope) {
        self.held.push_back((write, envelope));
    }

    /// Whether a held message is waiting for `write`, which must be the latest write.
    #[inline]
    pub(crate) fn waits_for(&self, write: u64) -> bool {
        self.held.back().is_some_and(|(number, _)| *number == write)
    }

    /// The messages that wait for `write`.
    pub(crate) fn held_for(&self, write: u64) -> impl Iterator<Item = &Envelope> {
        self.held.iter().filter(move |(number, _)| *number == write).map(|(_, envelope)| envelope)
    }

    /// Drops messages held for `write` that duplicate one held for an earlier write. The leader keeps probing
    /// a follower whose disk is stalled, so identical responses would otherwise accumulate without bound.
    #[cold]
    pub(crate) fn drop_repeated(&mut self, write: u64) {
        let mut all = core::mem::take(&mut self.held);
        while let Some((number, envelope)) = all.pop_front() {
            if number < write
                || !self.held.iter().any(|(earlier, held)| *earlier < write && *held == envelope)
            {
                self.held.push_back((number, envelope));
            }
        }
    }

    /// Whether a held message can be sent because its write is durable.
    #[inline]
    pub(crate) fn has_persisted(&self) -> bool {
        self.held.front().is_some_and(|(write, _)| *write <= self.persisted)
    }

    /// Takes the oldest held message whose write is durable.
    #[inline]
    pub(crate) fn take_persisted(&mut self) -> Option<Envelope> {
        if self.has_persisted() { self.held.pop_front().map(|(_, envelope)| envelope) } else { None }
    }
}
