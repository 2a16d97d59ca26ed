//! The methods with which a transport reaches a node.

use std::sync::atomic::Ordering;

use super::Handle;
use crate::{
    consensus::{Envelope, NodeId, SnapshotStatus},
    env::channel::TrySendError,
    runtime::main_loop::mailbox::PeerEvent,
    state_machine::StateMachine,
    transport::Inbox,
};

impl<S: StateMachine> Handle<S> {
    fn tell_of_peer(&self, event: PeerEvent) -> Result<(), TrySendError<PeerEvent>> {
        self.senders.peers.send_within(event, self.senders.shared.max_pending_messages)
    }

    /// Delivers a message from a peer to the node. If the node's queue is full, the message is dropped, and the peer
    /// sends it again.
    pub fn deliver(&self, envelope: Envelope) {
        if let Err(TrySendError::Full(_)) = self.tell_of_peer(PeerEvent::Message(envelope)) {
            self.senders.shared.messages_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Delivers messages from peers to the node, in this order.
    pub fn deliver_many(&self, envelopes: impl IntoIterator<Item = Envelope>) {
        for envelope in envelopes {
            self.deliver(envelope);
        }
    }

    /// Reports that the transport cannot reach `node` at the moment. This is a hint: a leader then sends less to the
    /// node until it answers.
    pub fn report_unreachable(&self, node: NodeId) {
        // If the node's queue is full, the hint is lost, which does no harm.
        let _hint = self.tell_of_peer(PeerEvent::Unreachable(node));
    }

    /// Reports that the process of `server` seems to have ended, because its connection was closed and a new one is
    /// refused. Call this after its last message was delivered. In the main group, a server has the id of its node.
    ///
    /// If it was the leader, the others elect a new one at once. This is a hint, and a false one is safe: see
    /// [`RawNode::report_down`](crate::RawNode::report_down). [`TcpTransport`](crate::TcpTransport) calls this itself.
    pub fn report_down(&self, server: NodeId) {
        // If the node's queue is full, the hint is lost, and the election timeout applies.
        let _hint = self.tell_of_peer(PeerEvent::Down(server));
    }

    /// Reports the progress of a snapshot that is being sent to `node`: see [`Inbox::report_snapshot`].
    pub fn report_snapshot(&self, node: NodeId, status: SnapshotStatus) {
        // If the node's queue is full, the report is lost. The leader then finds out by itself, but later.
        let _hint = self.tell_of_peer(PeerEvent::Snapshot { node, status });
    }
}

impl<S: StateMachine> Inbox for Handle<S> {
    fn deliver(&self, envelope: Envelope) {
        Self::deliver(self, envelope);
    }

    fn report_unreachable(&self, node: NodeId) {
        Self::report_unreachable(self, node);
    }

    fn report_down(&self, server: NodeId) {
        Self::report_down(self, server);
    }

    fn report_snapshot(&self, node: NodeId, status: SnapshotStatus) {
        Self::report_snapshot(self, node, status);
    }
}
