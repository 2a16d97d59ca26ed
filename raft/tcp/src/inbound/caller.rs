//! The thread that performs the handshake for one incoming connection. It then passes the connection to the
//! poller or the client acceptor, except for snapshots, which it receives itself.

use std::{
    cell::OnceCell,
    io,
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use slog::debug;

use super::snapshots;

use crate::{
    connect_error::ConnectError,
    connection::Connection,
    consensus::{Envelope, NodeId, wire::WireError},
    frame::{self, FrameError},
    group::GroupId,
    handshake,
    health::event,
    hello::Purpose,
    peer::Peer,
    poller::Link,
    sockets::{OpenSocket, Socket},
    state::Shared,
    statistics::{ConnectionRefusal, add},
};

/// Serves a new connection.
pub(crate) fn run(shared: &Arc<Shared>, socket: &Socket, unauthenticated: &OpenSocket<IpAddr>) {
    if let Err(error) = serve(shared, socket, unauthenticated) {
        refuse(shared, socket, &error);
    }
}

/// Records that a caller was refused.
fn refuse(shared: &Shared, socket: &Socket, error: &ConnectError) {
    let reason = error.refusal();
    let count = shared.counters.refused.add(reason.code(), 1);
    if socket.received_bytes() == 0 {
        // Do not log this: load balancers and port scanners connect without sending anything.
        return;
    }
    // These errors are expected during startup, when a client exits mid-handshake, and while server addresses
    // change. If one persists, the remote side reports it.
    let is_transient = matches!(reason, ConnectionRefusal::NotReady | ConnectionRefusal::Broken);
    if is_transient || matches!(error, ConnectError::Misdirected(_)) {
        return debug!(shared.logger, "refused a connection: {error}");
    }
    if !shared.threads.are_stopping() {
        let from = socket.peer_addr().map_or_else(|_| "unknown".to_owned(), |address| address.to_string());
        let name = format!("caller_refused_{}", reason.name());
        event!(shared.conditions.after(reason.delay()), &name, "refused a connection from {from}: {error}"; "times" => count);
    }
}

/// Returns an error only if the handshake fails.
fn serve(
    shared: &Arc<Shared>,
    socket: &Socket,
    unauthenticated: &OpenSocket<IpAddr>,
) -> Result<(), ConnectError> {
    let mut connection = Connection::respond(&shared.options, socket.clone())?;
    let Some(caller) = handshake::respond(shared, &mut connection)? else {
        if let Some(client_acceptor) = shared.client_acceptor() {
            client_acceptor.accept(connection.nonblocking()?);
        }
        unauthenticated.release();
        return Ok(());
    };

    let node = caller.node;
    let Some(entered) = shared.incoming.admit(socket, caller, shared.options.max_connections) else {
        add(&shared.counters.connections_refused, 1);
        if !shared.threads.are_stopping() {
            event!(
                shared.conditions,
                "connection_limit",
                "rejected a connection from {node}: all {} peer connections are in use; raise `ulimit -n` and \
                 `TcpOptions::max_connections`",
                shared.options.max_connections
            );
        }
        return Ok(());
    };
    if shared.removed.read().contains(&node) {
        // `refuse_peer` was called for this node during the handshake.
        return Ok(());
    }
    unauthenticated.release();
    let accepted = AcceptedCaller { node, ip: socket.peer_addr()?.ip(), peer: OnceCell::new() };
    // The peer is running, so connect to it now instead of waiting for the next attempt.
    if let Some(peer) = accepted.peer(shared).filter(|peer| !peer.is_connected()) {
        peer.retry_now();
    }
    debug!(shared.logger, "accepted a connection from {node}"; "peer" => %node, "purpose" => ?caller.purpose);
    if caller.purpose == Purpose::Messages {
        shared.poller.add(Link::incoming(shared, accepted, connection, entered)?);
    } else if let Err(error) = snapshots::receive(shared, &accepted, connection) {
        accepted.record_end(shared, caller.purpose, &error);
    }
    Ok(())
}

/// An accepted caller.
pub(crate) struct AcceptedCaller {
    pub(crate) node: NodeId,
    /// The connection's source IP address.
    pub(crate) ip: IpAddr,
    peer: OnceCell<Arc<Peer>>,
}

/// An error that closes an accepted connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the peer sent an invalid message: {0}")]
    Message(#[from] WireError),
    #[error("the peer is not allowed to send a message from {from} to {to}")]
    Forged { from: NodeId, to: NodeId },
    #[error("a snapshot of {bytes} bytes exceeds the limit of {max}; raise max_snapshot_bytes")]
    SnapshotTooLarge { bytes: u64, max: u64 },
    #[error("cannot store an incoming snapshot: {0}; check the free space in snapshot_directory")]
    Spool(io::Error),
    #[error("snapshot checksum mismatch; discarding the received data, which will be retransmitted")]
    SnapshotCorrupt,
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> Self {
        Self::Frame(FrameError::Broken(error))
    }
}

impl AcceptedCaller {
    /// Returns the caller's [`Peer`], or `None` if the caller is not a known peer. A caller can become a peer
    /// while its connection is open.
    pub(crate) fn peer(&self, shared: &Shared) -> Option<&Peer> {
        if self.peer.get().is_none()
            && let Some(peer) = shared.peer(self.node)
        {
            // Cannot fail: the cell was just empty, and only this thread uses it.
            let _set = self.peer.set(peer);
        }
        self.peer.get().map(|peer| &**peer)
    }

    /// Returns the message if it is from a replica on the calling server to a replica on this server.
    /// Otherwise rejects it as forged.
    pub(crate) fn checked(
        &self,
        shared: &Shared,
        group: GroupId,
        envelope: Envelope,
    ) -> Result<Envelope, ReceiveError> {
        let Envelope { from, to, .. } = envelope;
        let is_honest = group.server_of(from) == self.node && group.server_of(to) == shared.identity.node;
        if is_honest { Ok(envelope) } else { Err(ReceiveError::Forged { from, to }) }
    }

    /// Records that the caller has stored this node's incarnation. A caller does so before it sends any frame,
    /// and then pings at once. A peer's acceptance of an outgoing connection proves less: a node also accepts
    /// callers that it does not know yet, without storing their incarnations.
    pub(crate) fn record_ping(&self, shared: &Shared) {
        // Do not record unknown callers, because they could claim any number of IDs.
        if self.peer(shared).is_some() {
            shared.incarnations.record_stored_by(self.node);
        }
    }

    pub(crate) fn count_bytes(&self, shared: &Shared, body: usize) {
        if let Some(peer) = self.peer(shared) {
            add(&peer.counters.bytes_received, frame::HEADER_LENGTH + body);
        }
    }

    pub(crate) fn record_end(&self, shared: &Shared, purpose: Purpose, error: &ReceiveError) {
        let logger = &shared.logger;
        let is_broken = |cause: &io::Error| cause.kind() != io::ErrorKind::InvalidData;
        if matches!(error, ReceiveError::Frame(FrameError::Broken(cause)) if is_broken(cause)) {
            return debug!(logger, "{error}; waiting for the peer to reconnect"; "peer" => %self.node);
        }
        let count = shared.counters.malformed.fetch_add(1, Ordering::Relaxed) + 1;

        event!(shared.conditions, "invalid_data", "closed a connection from {}: {error}", self.node; "peer" => %self.node, "purpose" => ?purpose,
                "times" => count);
    }
}
