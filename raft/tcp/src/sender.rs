//! The sender that a node's main loop uses.

use std::{fmt, sync::Arc};

use super::{
    outbound::snapshots,
    peer::queue::{GroupMessage, Queued},
    state::Shared,
};
use crate::{
    consensus::{Envelope, Message, NodeId, SnapshotStatus},
    group::GroupId,
};
use quorate_node::transport::Transport;

/// The sending side of a [`TcpTransport`](super::TcpTransport), passed to a node at startup.
///
/// Sending never blocks. Messages that cannot be written immediately are queued and sent by a transport
/// thread. Once the transport has stopped, messages are dropped.
pub struct TcpSender {
    shared: Arc<Shared>,
    group: GroupId,
}

impl TcpSender {
    pub(super) fn new(shared: Arc<Shared>, group: GroupId) -> Self {
        Self { shared, group }
    }
}

impl Transport for TcpSender {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        self.enqueue(messages);
        self.flush();
    }

    fn enqueue(&mut self, messages: &mut Vec<Envelope>) {
        // Collect messages dropped because of a full queue, and report them together at the end.
        let mut full: Vec<Queued> = Vec::new();

        let mut unaddressed = Vec::new();
        let peers = self.shared.peers.read();
        for envelope in messages.drain(..) {
            let server = self.group.server_of(envelope.to);
            let message = GroupMessage { group: self.group, envelope };
            let Some(peer) = peers.get(&server) else {
                unaddressed.push((server, message));
                continue;
            };
            if let Message::SnapshotRequest { .. } = &message.envelope.message {
                snapshots::start(&self.shared, peer, message);
                continue;
            }
            full.extend(peer.enqueue(Queued::Message(message)));
        }
        // An inbox may call the transport, so release the lock first.
        drop(peers);
        for (server, message) in &unaddressed {
            lose(&self.shared, *server, message);
        }
        self.shared.report_lost(full);
    }

    fn flush(&mut self) {
        for peer in self.shared.peers.read().values() {
            self.shared.send_queued(peer);
        }
    }

    fn max_message_bytes(&self) -> usize {
        self.shared.options.max_message_bytes
    }

    fn group(&self) -> GroupId {
        self.group
    }

    fn is_known_to(&self, voter: NodeId) -> bool {
        self.shared.incarnations.is_stored_by(self.group.server_of(voter))
    }
}

/// Drops a message whose receiver has no known address.
fn lose(shared: &Shared, server: NodeId, message: &GroupMessage) {
    shared.record_unaddressed(server);
    if matches!(message.envelope.message, Message::SnapshotRequest { .. }) {
        shared.report_snapshot(message, SnapshotStatus::Failure);
    }
}

impl fmt::Debug for TcpSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpSender")
            .field("node", &self.shared.identity.node)
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}
