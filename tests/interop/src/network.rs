//! The simulated network: in-flight messages and cut links.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

/// One message on the network.
#[derive(Clone, Debug)]
pub struct Packet {
    /// The node that has sent it. This is not always the sender in the message.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The message, as the library of its sender has encoded it.
    pub bytes: Bytes,
}

impl Packet {
    /// Decodes the message with raft-rs.
    ///
    /// # Panics
    /// Panics if raft-rs cannot decode it.
    #[must_use]
    pub fn read(&self) -> Message {
        Message::parse_from_bytes(&self.bytes).expect("raft-rs can read it")
    }

    /// Returns the kind of the message according to raft-rs.
    #[must_use]
    pub fn kind(&self) -> MessageType {
        self.read().get_msg_type()
    }
}

/// The messages on the network, oldest first. Messages over a cut link are lost.
#[derive(Default)]
pub struct Network {
    /// The messages that were sent and have not arrived yet.
    pub in_flight: VecDeque<Packet>,
    cut: BTreeSet<(u64, u64)>,
}

impl Network {
    /// Cuts both directions of a link.
    pub fn cut(&mut self, one: u64, other: u64) {
        self.cut.extend([(one, other), (other, one)]);
    }

    /// Returns whether messages from one node to the other are lost.
    #[must_use]
    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Repairs all links. Lost messages stay lost.
    pub fn heal(&mut self) {
        self.cut.clear();
    }
}
