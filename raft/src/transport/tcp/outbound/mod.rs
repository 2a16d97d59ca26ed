//! The threads that connect to a peer, and send messages and snapshots to it.

pub(crate) mod messages;
pub(crate) mod snapshots;

use std::{io, sync::Arc};

use slog::{info, warn};

use super::{
    channel::{Channel, ReadHalf, WriteHalf},
    connect_error::ConnectError,
    dial::connect_tcp,
    handshake,
    hello::{Hello, Purpose},
    peer::Peer,
    sockets::OpenSocket,
    state::Shared,
};
use crate::consensus::NodeId;

/// The maximum number of peers up to which this node adds a peer that it knows only from an incoming connection.
/// Without this limit, a caller that invents node ids could start any number of threads here.
const MAX_LEARNED_PEERS: usize = 32;

/// A connection to a peer whose handshake was successful.
pub(super) struct Connection {
    pub(super) reading: ReadHalf,
    pub(super) writing: WriteHalf,
    /// The hello of the peer, which contains its limits.
    pub(super) limits: Hello,
    /// Dropping it closes the connection.
    pub(super) open: OpenSocket<()>,
}

/// Connects to `peer`. The address is resolved each time.
pub(super) fn dial(shared: &Shared, peer: &Peer, purpose: Purpose) -> Result<Connection, ConnectError> {
    let is_stopping = || shared.threads.are_stopping();
    let (socket, open) = loop {
        let address = peer.address();
        let socket = connect_tcp(&address, shared.options.setup_timeout(), is_stopping)?;
        if let Some(open) = peer.add_socket(&socket, &address)? {
            break (socket, open);
        }
    };
    let mut channel = Channel::initiate(&shared.options, socket, shared.identity.cluster, peer.id)?;
    let limits = handshake::initiate(shared, &mut channel, peer.id, purpose)?;
    let (reading, writing) = channel.split(shared.options.timeout)?;
    Ok(Connection { reading, writing, limits, open })
}

impl Shared {
    /// Sets the address of `node`, and starts its threads if it is new.
    pub(super) fn set_peer(self: &Arc<Self>, node: NodeId, address: String) {
        let _starting = self.starting.lock();
        if node == self.identity.node || self.threads.are_stopping() {
            return;
        }
        self.removed.write().remove(&node);

        if self.peer(node).is_none_or(|peer| peer.address() != address) {
            // Other messages name only the id.
            info!(self.logger, "{node} is at {address}"; "peer" => %node, "address" => &address);
        }
        if let Some(peer) = self.peer(node) {
            return peer.move_to(address);
        }
        let peer = Arc::new(Peer::new(node, address, &self.options, &self.conditions));
        match self.start_peer(&peer) {
            Ok(()) => drop(self.peers.write().insert(node, peer)),
            Err(error) => {
                warn!(self.logger, "cannot send messages to {node}, because no thread can be started for it: \
                    {error}; raise the limit on threads, and restart this node"; "peer" => %node);
                peer.close();
            }
        }
    }

    /// Sets the address that a node has announced for itself. It replaces the known one, because the node knows its own
    /// address best.
    pub(super) fn learn_address(self: &Arc<Self>, node: NodeId, address: &[u8]) {
        let has_room = self.peers.read().len() < MAX_LEARNED_PEERS;
        let Ok(address) = str::from_utf8(address) else { return };
        if self.peer(node).is_some() || has_room {
            self.set_peer(node, address.to_owned());
        }
        if let Some(peer) = self.peer(node) {
            peer.record_announced(address.to_owned());
        }
    }

    fn start_peer(self: &Arc<Self>, peer: &Arc<Peer>) -> io::Result<()> {
        let (shared, own) = (Arc::clone(self), Arc::clone(peer));
        let name = self.thread_name(&format!("to-{}", peer.id));
        self.threads.supervise(name, self.backoff(peer.id.0), move || messages::run(&shared, &own))?;
        let (shared, own) = (Arc::clone(self), Arc::clone(peer));
        let name = self.thread_name(&format!("snap-{}", peer.id));
        self.threads.supervise(name, self.backoff(peer.id.0), move || snapshots::run(&shared, &own))
    }
}
