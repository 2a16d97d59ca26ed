//! Restores the order of forwarded proposals on the leader.
//!
//! The leader accepts a follower's proposals only in increasing order, so accepting an out-of-order message
//! would force it to drop the earlier one. Each message therefore names its predecessor, and is buffered
//! until the predecessor arrives. On every tick, the leader tells the follower which messages it holds, so that
//! the follower can retransmit the others. The wait is limited to an election timeout.
//!
//! The buffer only delays messages, as a network may. Deduplication does not depend on it.

use alloc::{collections::BTreeMap, vec::Vec};

use super::forwards::AcceptedForwards;
use crate::{
    config::Config,
    entry::{ForwardId, Proposal},
    message::ForwardOrder,
    types::{NodeId, Tick},
};

/// `Propose` messages that arrived before their predecessors.
#[derive(Default)]
pub(crate) struct ReorderBuffer {
    /// Keyed by the ID of each message's last proposal, so ordered by sender and then by sequence number.
    messages: BTreeMap<ForwardId, BufferedMessage>,
}

pub(crate) struct BufferedMessage {
    pub(crate) proposals: Vec<Proposal>,
    pub(crate) order: ForwardOrder,
    bytes: usize,
    arrived: Tick,
}

impl ReorderBuffer {
    /// Buffers a message, unless a duplicate is buffered already.
    pub(crate) fn insert(&mut self, from: NodeId, proposals: Vec<Proposal>, order: ForwardOrder, now: Tick) {
        let bytes = proposals.iter().map(Proposal::size).sum();
        let message = BufferedMessage { proposals, order, bytes, arrived: now };
        self.messages.entry(ForwardId { origin: from, sequence: order.last }).or_insert(message);
    }

    /// Removes the first message of `from` if its predecessor has arrived or is presumed lost.
    pub(crate) fn pop(
        &mut self,
        from: NodeId,
        accepted: &AcceptedForwards,
        config: &Config,
        now: Tick,
    ) -> Option<BufferedMessage> {
        let (&id, first) = self.messages_of(from).next()?;
        let has_timed_out = |message: &BufferedMessage| now >= message.arrived + config.election_ticks;
        let is_due = accepted.has_predecessor(from, first.order)
            || self.messages_of(from).any(|(_, message)| has_timed_out(message))
            || self.exceeds_window(from, config);
        if is_due { self.messages.remove(&id) } else { None }
    }

    /// Returns the nodes that have buffered messages.
    pub(crate) fn senders(&self) -> Vec<NodeId> {
        let mut senders: Vec<_> = self.messages.keys().map(|id| id.origin).collect();
        senders.dedup();
        senders
    }

    /// Returns the last sequence number of each buffered message from `from`, in ascending order.
    pub(crate) fn sequences(&self, from: NodeId) -> Vec<u64> {
        self.messages_of(from).map(|(id, _)| id.sequence).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Whether the buffered messages from `from` exceed a follower's in-flight limits. This bounds the
    /// buffer.
    fn exceeds_window(&self, from: NodeId, config: &Config) -> bool {
        // Do not count the last message's bytes: a follower sends until its window is full, so that message
        // may take the total over the limit.
        let bytes: usize = self.messages_of(from).rev().skip(1).map(|(_, message)| message.bytes).sum();
        bytes > config.max_inflight_bytes || self.messages_of(from).count() > config.max_inflight_messages
    }

    fn messages_of(&self, origin: NodeId) -> impl DoubleEndedIterator<Item = (&ForwardId, &BufferedMessage)> {
        self.messages.range(ForwardId { origin, sequence: 0 }..=ForwardId { origin, sequence: u64::MAX })
    }
}
