//! Outgoing connections. A temporary thread dials each peer, passes the connection to the
//! [poller](super::poller), and exits.

pub(crate) mod snapshots;

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering},
};

use slog::info;

use super::{
    connect_error::ConnectError,
    connection::Connection,
    dial::connect_tcp,
    handshake,
    hello::{Hello, Purpose},
    peer::{Peer, queue::Queued},
    poller::Link,
    sockets::OpenSocket,
    state::Shared,
    statistics::ConnectionRefusal,
};
use crate::{consensus::NodeId, group::GroupId};

/// Once this node has this many peers, it stops learning new ones from incoming connections. Otherwise a
/// caller that makes up node IDs could make it spawn an unbounded number of threads.
const MAX_LEARNED_PEERS: usize = 32;

/// Connects to `peer`, and also returns its hello, which contains its limits. The address is resolved each
/// time.
fn dial(
    shared: &Shared,
    peer: &Peer,
    purpose: Purpose,
) -> Result<(Connection, Hello, OpenSocket<()>), ConnectError> {
    let is_stopping = || shared.threads.are_stopping();
    let (socket, open) = loop {
        let address = peer.address();
        let socket = connect_tcp(&address, shared.options.setup_timeout(), is_stopping)?;
        if let Some(open) = peer.add_socket(&socket, &address)? {
            break (socket, open);
        }
    };
    let mut connection =
        Connection::initiate(&shared.options, socket, Some((shared.identity.cluster, peer.id)))?;
    let limits = handshake::initiate(shared, &mut connection, peer.id, purpose)?;
    Ok((connection, limits, open))
}

/// Dials `peer` until it connects or the peer is closed. `has_failed` indicates that a previous connection
/// just broke.
fn connect(shared: &Shared, peer: &Arc<Peer>, mut has_failed: bool) -> Option<Link> {
    while !peer.is_closed() {
        if std::mem::replace(&mut has_failed, true) {
            // The queued messages are stale, and Raft will retransmit them. Drop them, so that the next
            // connection starts with fresh ones.
            let mut dropped = peer.drop_waiting();
            // Always tell group 0 that the peer is unreachable. Tell other groups only if they had queued
            // messages, because there may be thousands of groups.
            dropped.retain(|it| matches!(it, Queued::Message(message) if message.group != GroupId::DEFAULT));
            shared.report_lost(dropped);
            shared.report_unreachable(GroupId::DEFAULT, peer.id);
            peer.pause();
        }
        if peer.is_closed() {
            break;
        }
        let dialed = dial(shared, peer, Purpose::Messages);
        match dialed.and_then(|(connection, limits, open)| {
            Ok(Link::outgoing(shared, peer, connection, &limits, open)?)
        }) {
            Ok(link) => return Some(link),
            Err(error) if !peer.is_closed() => {
                peer.record_failure(&error);
                peer.try_other_address();
                shared.report_if_down(peer);
            }
            Err(_) => {}
        }
    }
    // Clear the peer's conditions again: the last attempt may have raised one while the peer was being
    // closed.
    peer.conditions.forget();
    None
}

impl Shared {
    /// Sets the address of `node`, and connects to it if it is new. Does nothing for a node that is refused.
    pub(super) fn set_peer(self: &Arc<Self>, node: NodeId, address: String) -> Option<Arc<Peer>> {
        // Hold the lock, so that a concurrent `refuse_peer` or `stop` cannot miss the peer that is added
        // here.
        let mut peers = self.peers.write();
        if node == self.identity.node || self.threads.are_stopping() || self.removed.read().contains(&node) {
            return None;
        }
        if peers.get(&node).is_none_or(|peer| peer.address() != address) {
            // Log the address here, because other log messages show only the ID.
            info!(self.logger, "{node} is at {address}"; "peer" => %node, "address" => &address);
        }
        let peer = Arc::clone(peers.entry(node).or_insert_with(|| self.new_peer(node, address.clone())));
        drop(peers);
        peer.move_to(address);
        self.connect(&peer, false);
        Some(peer)
    }

    /// Sets the address that a node has announced for itself. It replaces the known one, because the node
    /// knows its own address best.
    pub(super) fn learn_address(self: &Arc<Self>, node: NodeId, address: &[u8]) {
        let has_room = self.peers.read().len() < MAX_LEARNED_PEERS;
        if let Ok(address) = str::from_utf8(address)
            && (has_room || self.peer(node).is_some())
            && let Some(peer) = self.set_peer(node, address.to_owned())
        {
            peer.record_announced(address.to_owned());
        }
    }

    /// Adds a caller with no known address as a peer, guessing that it is reachable at its listen address.
    /// Otherwise, if this node has not yet learned that the caller joined the cluster, it could not respond.
    /// The guess is wrong behind a NAT, so it never replaces a known address.
    pub(super) fn guess_address(self: &Arc<Self>, node: NodeId, listens_at: &[u8], calls_from: IpAddr) {
        let Ok(mut address) = String::from_utf8_lossy(listens_at).parse::<SocketAddr>() else { return };
        if address.ip().is_unspecified() {
            address.set_ip(calls_from.to_canonical());
        }
        let mut peers = self.peers.write();
        let is_known = self.known_peers.read().contains_key(&node);
        if is_known || peers.len() >= MAX_LEARNED_PEERS || self.threads.are_stopping() {
            return;
        }
        info!(self.logger, "assuming that {node} is reachable at {address}"; "peer" => %node);
        let peer = self.new_peer(node, address.to_string());
        peers.insert(node, Arc::clone(&peer));
        drop(peers);
        self.connect(&peer, false);
    }

    fn new_peer(&self, node: NodeId, address: String) -> Arc<Peer> {
        let counters = Arc::clone(self.known_peers.write().entry(node).or_default());
        Arc::new(Peer::new(node, address, &self.options, &self.conditions, self.backoff(node.0), counters))
    }

    /// Spawns a thread to dial `peer`, unless it is already connected or being dialed. If spawning fails, the
    /// poller retries.
    pub(super) fn connect(self: &Arc<Self>, peer: &Arc<Peer>, has_failed: bool) {
        if peer.is_served.swap(true, Ordering::SeqCst) {
            return;
        }
        let shared = Arc::clone(self);
        let own = Arc::clone(peer);
        let run = move || match shared.threads.catch("dial", || connect(&shared, &own, has_failed)).flatten()
        {
            Some(link) => shared.poller.add(link),
            None => own.is_served.store(false, Ordering::SeqCst),
        };
        if let Err(error) = self.threads.spawn(self.thread_name(&format!("dial-{}", peer.id)), run) {
            peer.is_served.store(false, Ordering::SeqCst);
            peer.record_failure(
                &ConnectionRefusal::ConnectFailed
                    .error(format!("cannot start a thread: {error}; raise the thread limit")),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Identity, TcpOptions, TcpTransport, consensus::NodeId, logging::discard};

    #[test]
    fn learned_address_does_not_restore_a_refused_peer() {
        let (mut options, identity) =
            (TcpOptions::default(), Identity { cluster: 7, node: NodeId(1), incarnation: 1 });
        options.overrides.incarnations_in_memory = true;
        let transport = TcpTransport::bind("127.0.0.1:0", identity, options, discard()).unwrap();
        let shared = &transport.running.0;
        transport.refuse_peer(NodeId(2));
        shared.learn_address(NodeId(2), b"127.0.0.1:1");
        assert!(shared.peer(NodeId(2)).is_none() && shared.removed.read().contains(&NodeId(2)));
        transport.set_peer(NodeId(2), "127.0.0.1:1");
        assert!(shared.peer(NodeId(2)).is_some() && shared.removed.read().is_empty());
    }
}
