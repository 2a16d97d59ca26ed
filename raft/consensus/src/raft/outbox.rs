//! Messages that the driver has not taken yet.

use alloc::{collections::VecDeque, vec::Vec};

use crate::message::Envelope;

/// The messages of a node, until the driver takes them.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Messages for the next `Ready`.
    pub(crate) immediate: Vec<Envelope>,
    /// Votes and acknowledgements, oldest first, each with the number of the write that makes it true. On a
    /// follower, this usually is one acknowledgement.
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

    /// Whether a message waits for `write`, which is the latest one.
    #[inline]
    pub(crate) fn waits_for(&self, write: u64) -> bool {
        self.held.back().is_some_and(|(number, _)| *number == write)
    }

    /// The messages that wait for `write`.
    pub(crate) fn held_for(&self, write: u64) -> impl Iterator<Item = &Envelope> {
        self.held.iter().filter(move |(number, _)| *number == write).map(|(_, envelope)| envelope)
    }

    /// Drops the messages for `write` that also wait for an earlier write. A leader repeats its question to a
    /// follower whose disk hangs, and the same answers would pile up for as long as that takes.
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

    /// Whether the write of a message is durable, so that it may leave.
    #[inline]
    pub(crate) fn has_persisted(&self) -> bool {
        self.held.front().is_some_and(|(write, _)| *write <= self.persisted)
    }

    /// Takes the oldest such message.
    #[inline]
    pub(crate) fn take_persisted(&mut self) -> Option<Envelope> {
        if self.has_persisted() { self.held.pop_front().map(|(_, envelope)| envelope) } else { None }
    }
}
