//! Sends messages between nodes.
//!
//! Raft requires little of a transport. Messages may be lost, duplicated, delayed or reordered, but not
//! changed. This module has one for tests, and the crate `quorate-tcp` has one for real networks.

pub mod heartbeat;
mod memory;

pub use memory::{MemNetwork, MemTransport};

use crate::{
    consensus::{Envelope, NodeId, SnapshotStatus},
    group::GroupId,
};

/// Sends the messages of a node.
pub trait Transport: Send {
    /// Sends all `messages` to their receivers. The node drops those that are left in the vector.
    ///
    /// This must not block. Messages that can neither be sent nor queued are dropped, and Raft sends them
    /// again if necessary. Messages to the same node should arrive in the order in which they were given, but
    /// Raft is correct even if they do not.
    fn send(&mut self, messages: &mut Vec<Envelope>);

    /// Like [`send`](Self::send), but the messages may wait until [`flush`](Self::flush) is called. A main
    /// loop calls this for all its nodes, and then `flush`. So nodes that share a connection can share one
    /// write. By default, this sends at once.
    fn enqueue(&mut self, messages: &mut Vec<Envelope>) {
        self.send(messages);
    }

    /// Sends the messages that were [enqueued](Self::enqueue). This must not block. By default, it does
    /// nothing.
    fn flush(&mut self) {}

    /// Returns the maximum size of a message, in bytes of the [wire format](crate::consensus::wire). A node
    /// does not start if its entries could be larger. By default, there is no limit. It does not apply to
    /// snapshots, whose data should be read and sent in pieces on another thread.
    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }

    /// Returns the group of the node, which is [`GroupId::DEFAULT`] by default.
    ///
    /// Nodes of other groups may quiesce, if their [`Host`](crate::Host) monitors the other servers.
    fn group(&self) -> GroupId {
        GroupId::DEFAULT
    }

    /// Returns whether the transport knows that a node with this id has voted or replicated entries before.
    /// Such a node does not start with empty storage, because it would break its promises. The default is
    /// false.
    ///
    /// A transport between processes cannot know this. It should make the peers refuse a node that has lost
    /// its storage, as `TcpTransport` does.
    fn has_participated(&self) -> bool {
        false
    }
}

/// Receives the messages that a transport has received from the network. A [`Handle`](crate::Handle) is an
/// inbox.
pub trait Inbox: Send + Sync + 'static {
    /// Delivers a message to the node. Does not block. If the node cannot keep up, the message is dropped.
    fn deliver(&self, envelope: Envelope);

    /// Reports that messages to `node` cannot be delivered at present. The leader then sends it fewer
    /// messages.
    fn report_unreachable(&self, node: NodeId);

    /// Reports that the process of `server` seems to have ended, because its connection was closed and a new
    /// one is refused. Call this after its last message was delivered. In group 0, a server has the id of its
    /// node.
    ///
    /// If it was the leader, the others elect a new one at once. This is a hint, and a false one is safe: see
    /// [`RawNode::report_down`](crate::consensus::RawNode::report_down). Does nothing by default.
    fn report_down(&self, _server: NodeId) {}

    /// Reports the state of the snapshot that is being sent to `node`.
    ///
    /// The leader waits as long as the snapshot is reported to be [arriving](SnapshotStatus::InProgress).
    /// After ten election timeouts without a report, it considers the snapshot lost. A few reports within
    /// that time are enough.
    fn report_snapshot(&self, node: NodeId, status: SnapshotStatus);
}
