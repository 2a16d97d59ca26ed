//! The simulated network: in-flight messages and cut links.

use std::collections::{BTreeSet, VecDeque};

use quorate_consensus::{Envelope, NodeId};

/// The messages on the network, oldest first. Messages over a cut link are lost.
#[derive(Default)]
pub struct Network {
    /// The messages that were sent and have not arrived yet.
    pub in_flight: VecDeque<Envelope>,
    cut: BTreeSet<(NodeId, NodeId)>,
}

impl Network {
    /// Sends messages. Those over a cut link are lost.
    ///
    /// # Panics
    /// Panics if a node sends a message to itself.
    pub fn send(&mut self, messages: impl IntoIterator<Item = Envelope>) {
        let cut = &self.cut;
        let is_sent = |message: &Envelope| {
            assert_ne!(message.from, message.to, "a node sends to itself: {message}");
            !cut.contains(&(message.from, message.to))
        };
        self.in_flight.extend(messages.into_iter().filter(is_sent));
    }

    /// Cuts one direction of a link. Messages on it are lost.
    pub fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
        self.in_flight.retain(|m| (m.from, m.to) != (from, to));
    }

    /// Cuts both directions of a link.
    pub fn cut(&mut self, one: NodeId, other: NodeId) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Returns whether the link that this message needs is cut.
    #[must_use]
    pub fn is_cut(&self, message: &Envelope) -> bool {
        self.cut.contains(&(message.from, message.to))
    }

    /// Repairs all links. Lost messages stay lost.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Removes the messages for which `which` returns true from the network.
    pub fn take(&mut self, mut which: impl FnMut(&Envelope) -> bool) -> Vec<Envelope> {
        let (taken, left): (VecDeque<_>, _) = self.in_flight.drain(..).partition(|m| which(m));
        self.in_flight = left;
        taken.into()
    }
}
