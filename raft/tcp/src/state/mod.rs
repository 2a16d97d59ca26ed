//! The state that all threads of a transport share.

pub(crate) mod claims;
pub(crate) mod duplicate_nodes;
pub(crate) mod inboxes;
pub(crate) mod incarnations;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use slog::Logger;

use super::{
    client::ClientAcceptor,
    hello::{Caller, Identity},
    options::TcpOptions,
    peer::{
        Peer,
        queue::{GroupMessage, Queued},
    },
    poller::PollerHandle,
    snapshot::{partial::PartialSnapshots, spool::Spools},
    sockets::Sockets,
    statistics::{Counters, PeerCounters},
    threads::Threads,
};
use crate::{
    consensus::{Envelope, NodeId, SnapshotStatus},
    env::sync::RwLock,
    group::GroupId,
    health::{Conditions, event},
    util::backoff::Backoff,
};
use claims::Claims;
use duplicate_nodes::DuplicateDetector;
use inboxes::Inboxes;
use incarnations::Incarnations;
use quorate_node::internals::{HeartbeatInbox, ServerHeartbeat};

/// The state that all threads of a transport share.
pub(crate) struct Shared {
    pub(super) identity: Identity,
    pub(super) options: TcpOptions,
    pub(super) logger: Logger,
    pub(super) local_address: SocketAddr,
    pub(super) peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    pub(super) inboxes: Inboxes,
    pub(super) client_acceptor: RwLock<Option<Arc<dyn ClientAcceptor>>>,
    pub(super) heartbeat_inbox: RwLock<Option<Arc<dyn HeartbeatInbox>>>,
    pub(super) incarnations: Incarnations,
    /// A random number that tells this process apart from others with the same data.
    pub(super) boot_id: u64,
    pub(super) duplicates: DuplicateDetector,
    /// Removed nodes, whose connections are refused.
    pub(super) removed: RwLock<BTreeSet<NodeId>>,
    /// Current and former peers with their counters. Former peers are kept so that the counters never
    /// decrease. A former peer may not know of its removal yet, so undeliverable messages to it cause no
    /// warning, and its address is not guessed if it connects.
    pub(super) known_peers: RwLock<BTreeMap<NodeId, Arc<PeerCounters>>>,
    /// Retired clusters whose state this cluster took over. Connections from their nodes are refused.
    pub(super) predecessors: RwLock<BTreeSet<u64>>,
    pub(super) claims: Claims,
    /// Connections that have not completed the handshake.
    pub(super) unauthenticated: Sockets<IpAddr>,
    /// Connections from peers.
    pub(super) incoming: Sockets<Caller>,
    /// Stores incoming snapshots.
    pub(super) spools: Spools,
    pub(super) partial_snapshots: PartialSnapshots,
    pub(super) counters: Counters,
    pub(super) conditions: Conditions,
    pub(super) threads: Arc<Threads>,
    pub(super) poller: PollerHandle,
}

impl Shared {
    /// Returns the acceptor that serves clients, if there is one.
    pub(super) fn client_acceptor(&self) -> Option<Arc<dyn ClientAcceptor>> {
        self.client_acceptor.read().clone()
    }

    /// Calls `inbox`, if any, and returns whether the call succeeded. All inbox calls go through here, so
    /// that a panicking inbox affects neither other groups nor connection attempts.
    fn call<I: ?Sized>(&self, inbox: Option<Arc<I>>, call: impl FnOnce(&I)) -> bool {
        inbox.and_then(|inbox| self.threads.catch("inbox", || call(&inbox))).is_some()
    }

    /// Delivers a message to its recipient. Returns `false` if the recipient is not attached or panics.
    pub(super) fn deliver(&self, group: GroupId, envelope: Envelope) -> bool {
        let inbox = self.inboxes.of_replica(group, envelope.to);
        if inbox.is_none() {
            self.record_unattached(group, envelope.from);
        }
        self.call(inbox, |inbox| inbox.deliver(envelope))
    }

    /// Sends the messages queued for `peer`, or wakes the poller to send them.
    pub(super) fn send_queued(&self, peer: &Peer) {
        if !peer.send_queued() {
            self.poller.wake();
        }
    }

    /// Passes a server heartbeat to the server's failure detector, if there is one. Server heartbeats from
    /// unknown nodes are ignored.
    pub(super) fn receive_server_heartbeat(&self, from: NodeId, heartbeat: ServerHeartbeat) {
        let inbox = self.heartbeat_inbox.read().clone();
        if self.peer(from).is_some() {
            self.call(inbox, |inbox| inbox.receive(from, heartbeat));
        }
    }

    /// Records that a message was dropped because no node is attached.
    fn record_unattached(&self, group: GroupId, from: NodeId) {
        let count = self.counters.unattached.fetch_add(1, Ordering::Relaxed) + 1;
        // Do not warn about other groups. They are created and removed at run time, so messages for missing
        // groups are normal.
        if group == GroupId::DEFAULT {
            event!(self.conditions.after(Duration::from_secs(1)), "unattached", "dropping received messages because no node is attached; pass the node's handle to \
                 `TcpTransport::attach`";
                "from" => %from, "dropped" => count);
        }
    }

    /// Records that a message was dropped because the address of its receiver is not known.
    pub(super) fn record_unaddressed(&self, node: NodeId) {
        let count = self.counters.unaddressed.fetch_add(1, Ordering::Relaxed) + 1;
        if !self.known_peers.read().contains_key(&node) {
            event!(self.conditions.after(Duration::from_secs(1)), "address_unknown", "cannot send messages to {node} because its address is not known; set it with \
                 `TcpTransport::set_peer`";
                "peer" => %node, "dropped" => count);
        }
    }

    /// Tells the group's local replica that `node` is unreachable.
    pub(super) fn report_unreachable(&self, group: GroupId, node: NodeId) {
        self.call(self.inboxes.of(group), |inbox| inbox.report_unreachable(node));
    }

    /// Reports `peer` as down to all groups if the incoming connection from it has also closed. Call this
    /// after a failed connection attempt.
    ///
    /// Waiting for the incoming connection to close ensures that the peer's last message has been delivered.
    /// A message delivered after the report would make the nodes follow their dead leader again.
    pub(super) fn report_if_down(&self, peer: &Peer) {
        if !self.incoming.has_messages_from(peer.id) && peer.has_disconnected.swap(false, Ordering::SeqCst) {
            for inbox in self.inboxes.all() {
                self.call(Some(inbox), |inbox| inbox.report_down(peer.id));
            }
        }
    }

    /// Reports dropped messages to their senders, once for each receiver.
    pub(super) fn report_lost(&self, messages: Vec<Queued>) {
        let receiver = |queued: Queued| match queued {
            Queued::Message(message) => Some((message.group, message.envelope.to)),
            Queued::ServerHeartbeat(_) => None,
        };
        let receivers: BTreeSet<_> = messages.into_iter().filter_map(receiver).collect();
        for (group, node) in receivers {
            self.report_unreachable(group, node);
        }
    }

    /// Reports a snapshot transfer's status to the sending node.
    pub(super) fn report_snapshot(&self, snapshot: &GroupMessage, status: SnapshotStatus) {
        let inbox = self.inboxes.of_replica(snapshot.group, snapshot.envelope.from);
        self.call(inbox, |inbox| inbox.report_snapshot(snapshot.envelope.to, status));
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().get(&node).cloned()
    }

    pub(super) fn all_peers(&self) -> Vec<Arc<Peer>> {
        self.peers.read().values().cloned().collect()
    }

    /// Creates a retry backoff. `what` seeds the jitter, so that different threads do not retry in lockstep.
    pub(super) fn backoff(&self, what: u64) -> Backoff {
        let Identity { node, incarnation, .. } = self.identity;
        let seed = incarnation ^ node.0.rotate_left(32) ^ what.rotate_left(16);
        let max = self.options.overrides.max_backoff;
        Backoff::new(max / 40, max, seed)
    }

    /// Returns a thread name prefixed with the node ID.
    pub(super) fn thread_name(&self, what: &str) -> String {
        format!("{}-{what}", self.identity.node)
    }

    /// Stops sending to `node`, and closes its connections.
    pub(super) fn remove_peer(&self, node: NodeId) {
        // Mark the node as known first, so that `guess_address` cannot re-add it as a peer.
        self.known_peers.write().entry(node).or_default();
        if let Some(peer) = self.peers.write().remove(&node) {
            peer.close();
        }
        self.incoming.close_of(node);
    }
}
