//! Sends messages between nodes.
//!
//! Raft requires little of a transport: messages may be lost, duplicated, delayed or reordered, but not
//! modified. This module provides a transport for tests, and the `quorate-tcp` crate provides one for real
//! networks.

pub(crate) mod heartbeat;
mod memory;

pub use memory::{MemNetwork, MemTransport};

use crate::{
    consensus::{Envelope, NodeId, SnapshotStatus},
    group::GroupId,
};

/// Sends a node's messages.
///
/// The node calls one method at a time, but not always on the same thread. Keep connections and runtime handles in the
/// transport, not in thread-locals.
pub trait Transport: Send {
    /// Sends all `messages` to their receivers. The node drops any messages left in the vector afterwards.
    ///
    /// This method must not block. Drop messages that can be neither sent nor queued: Raft retransmits them
    /// if necessary.
    ///
    /// Do not queue other messages behind those that carry entries, `AppendRequest` and `Propose`. On a slow link,
    /// the delayed heartbeats would cause elections. Otherwise, messages to the same node should arrive in order,
    /// but Raft remains correct even if they do not.
    fn send(&mut self, messages: &mut Vec<Envelope>);

    /// Like [`send`](Self::send), but may buffer the messages until [`flush`](Self::flush) is called. A main
    /// loop enqueues for all its nodes before flushing, so nodes that share a connection can share one write.
    /// The default implementation sends immediately.
    fn enqueue(&mut self, messages: &mut Vec<Envelope>) {
        self.send(messages);
    }

    /// Sends the messages that were [enqueued](Self::enqueue). This must not block. By default, it does
    /// nothing.
    fn flush(&mut self) {}

    /// Returns the size in bytes of the largest message that reaches every peer, measured in the [wire
    /// format](crate::consensus::wire). Consider every limit on the way, such as an HTTP server's or a proxy's
    /// body limit: one entry that cannot be delivered blocks all later ones.
    ///
    /// A node does not start if its entries could exceed this size. The limit does not apply to snapshots,
    /// whose data should be read and sent in chunks on another thread.
    fn max_message_bytes(&self) -> usize;

    /// Returns the group of the node, which is [`GroupId::DEFAULT`] by default.
    fn group(&self) -> GroupId {
        GroupId::DEFAULT
    }

    /// Returns whether the transport knows that a node with this ID has voted or replicated entries before.
    /// Such a node cannot start with empty storage, because it would forget its votes and acknowledgments.
    /// Defaults to `false`.
    ///
    /// A transport between processes cannot know a node's history. Instead, choose each node's ID at random and
    /// keep it in the same storage as its log, so that a node that has lost its storage is a new node. Or
    /// implement [`is_known_to`](Self::is_known_to).
    fn has_participated(&self) -> bool {
        false
    }

    /// Returns whether `voter` has durably stored the identity of this node's storage, so that it would reject
    /// this node after a disk loss. An initial voter with empty storage takes no part in the cluster until this
    /// holds for all other initial voters. Must not block.
    ///
    /// The default is `true`, so a node never waits, which is safe only if no node ID is used with two storages.
    fn is_known_to(&self, _voter: NodeId) -> bool {
        true
    }
}

/// The destination for a transport's incoming messages. Implemented by [`Handle`](crate::Handle).
pub trait Inbox: Send + Sync + 'static {
    /// Delivers a message to the node. Does not block. If the node cannot keep up, the message is dropped.
    fn deliver(&self, envelope: Envelope);

    /// Reports that messages to `node` cannot be delivered at present. The leader then sends it fewer
    /// messages.
    fn report_unreachable(&self, node: NodeId);

    /// Reports that the process of `server` appears to have exited, because its connection was closed and a
    /// new one was refused. Call this after delivering its last message. In group 0, server IDs and node IDs
    /// are the same.
    ///
    /// If the server was the leader, the others elect a new one immediately. The report is only a hint, and a
    /// false one is safe: see [`RawNode::report_down`](crate::consensus::RawNode::report_down). Does nothing
    /// by default.
    fn report_down(&self, _server: NodeId) {}

    /// Reports the state of the snapshot that is being sent to `node`.
    ///
    /// The leader keeps waiting while the transfer is reported as [in progress](SnapshotStatus::InProgress).
    /// After ten election timeouts without a report, it considers the snapshot lost, so reporting progress a
    /// few times per such period is enough.
    fn report_snapshot(&self, node: NodeId, status: SnapshotStatus);
}
