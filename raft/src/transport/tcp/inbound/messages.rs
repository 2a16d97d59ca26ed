//! The thread that receives messages from one caller.

use std::{
    cell::OnceCell,
    io::{self, BufRead, Read},
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Buf;
use slog::debug;

use super::snapshots;

use crate::{
    consensus::{Envelope, NodeId},
    group::GroupId,
    health::event,
    transport::tcp::{
        channel::{Channel, ReadHalf, WriteHalf},
        client::ClientConnection,
        connect_error::ConnectError,
        deadline::Deadline,
        frame::{self, FrameError, FrameReader, Kind},
        handshake,
        hello::Purpose,
        peer::Peer,
        sockets::{OpenSocket, Socket},
        state::Shared,
        statistics::{ConnectionRefusal, add},
    },
    util::codec,
    wire::{self, WireError},
};

/// Performs the handshake with a caller, and then receives what it sends.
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
        // Load balancers and port scanners connect without sending anything.
        return;
    }
    if reason == ConnectionRefusal::NotReady {
        // Callers will try again, so this needs no warning.
        return;
    }
    if let ConnectError::Misdirected(_) = error {
        // This is normal while servers change their addresses. The caller reports it until it has found the right one, which
        // this node would not notice.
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
    let mut channel = Channel::respond(&shared.options, socket.clone())?;
    let Some(caller) = handshake::respond(shared, &mut channel)? else {
        if let Some(client_acceptor) = shared.client_acceptor() {
            client_acceptor.accept(ClientConnection::new(socket.clone(), channel)?);
        }
        unauthenticated.release();
        return Ok(());
    };
    let (reading, writing) = channel.split(shared.options.timeout)?;
    let node = caller.node;
    let Some(entered) = shared.incoming.admit(socket, caller, shared.options.max_connections) else {
        add(&shared.counters.connections_refused, 1);
        return Ok(());
    };
    if shared.removed.read().contains(&node) {
        // `refuse_peer` was called for this node during the handshake.
        return Ok(());
    }
    unauthenticated.release();
    let receiver = Receiver { shared, node, peer: OnceCell::new() };
    // The peer is running, so connect to it now instead of waiting for the next attempt.
    if let Some(peer) = receiver.peer().filter(|peer| !peer.is_connected()) {
        peer.queue.hurry();
    }
    debug!(shared.logger, "{node} has connected to this node -> receive its messages"; "peer" => %node, "purpose" => ?caller.purpose);
    let end = match caller.purpose {
        Purpose::Messages => receiver.messages(reading, writing),
        Purpose::Snapshot => snapshots::receive(&receiver, socket, reading, writing),
    };
    receiver.record_end(caller.purpose, end);
    drop(entered);
    if let Some(peer) = receiver.peer().filter(|_| caller.purpose == Purpose::Messages) {
        // The next attempt to connect shows whether the peer is down. If there is a connection, that will break first.
        peer.has_disconnected.store(true, Ordering::SeqCst);
        peer.queue.hurry();
    }
    Ok(())
}

/// Reads from a caller, and sends it an empty pong if bytes arrive for a while without a ping among them. On a slow
/// link, pings wait behind large messages. The caller would close the connection, and such a message would never arrive.
struct KeepAliveReader {
    reading: ReadHalf,
    writing: WriteHalf,
    interval: Duration,
    next_pong: Deadline,
}

impl KeepAliveReader {
    fn pong(&mut self, body: &[u8]) -> io::Result<()> {
        self.next_pong = Deadline::after(self.interval);
        self.writing.send_frame(Kind::Pong, body)
    }
}

impl BufRead for KeepAliveReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // Read the clock only before a read from the socket, and not for each message.
        if self.reading.buffer().is_empty() && self.next_pong.has_passed() {
            self.pong(&[])?;
        }
        self.reading.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.reading.consume(count);
    }
}

impl Read for KeepAliveReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// An accepted caller.
pub(crate) struct Receiver<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) node: NodeId,
    peer: OnceCell<Arc<Peer>>,
}

/// Why the connection of an accepted caller was closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("it sent an invalid message: {0}")]
    Message(#[from] WireError),
    #[error("it sent a message from {from} to {to}, which it must not send")]
    Forged { from: NodeId, to: NodeId },
    #[error("a snapshot of {bytes} bytes is above the {max} allowed: raise max_snapshot_bytes")]
    SnapshotTooLarge { bytes: u64, max: u64 },
    #[error("an arriving snapshot cannot be stored: {0}; check the free space in snapshot_directory")]
    Spool(io::Error),
    #[error(
        "the checksum of a snapshot does not match: the received data is dropped, and the snapshot is sent again"
    )]
    SnapshotDamaged,
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> Self {
        Self::Frame(FrameError::Broken(error))
    }
}

impl Receiver<'_> {
    /// Returns the peer with its statistics, if the caller is one of the peers. The caller may become one while it is
    /// connected.
    pub(crate) fn peer(&self) -> Option<&Peer> {
        if self.peer.get().is_none()
            && let Some(peer) = self.shared.peer(self.node)
        {
            // Setting this cannot fail, because it was just empty, and only this thread uses it.
            let _set = self.peer.set(peer);
        }
        self.peer.get().map(|peer| &**peer)
    }

    /// Delivers messages to the node and answers pings, until the connection fails.
    fn messages(&self, reading: ReadHalf, writing: WriteHalf) -> Result<(), ReceiveError> {
        let interval = self.shared.options.timeout / 2;
        let connection = KeepAliveReader { reading, writing, interval, next_pong: Deadline::after(interval) };
        let mut frames = FrameReader::new(connection, self.shared.options.max_message_bytes);
        loop {
            let mut frame = frames.read_next()?;
            self.count_bytes(frame.body.len());
            if frame.kind == Kind::Message
                && let Ok(group) = frame.body.try_get_u32().map(GroupId)
            {
                let envelope = self.checked(group, wire::decode(frame.body)?)?;
                if let Some(peer) = self.peer() {
                    add(&peer.counters.messages_received, 1);
                }
                self.shared.deliver(group, envelope);
            } else if frame.kind == Kind::Ping {
                frames.connection().pong(&frame.body)?;
            } else if frame.kind == Kind::ServerHeartbeat {
                let heartbeat = codec::decode(&frame.body).map_err(|_| FrameError::Misplaced(frame.kind))?;
                self.shared.receive_server_heartbeat(self.node, heartbeat);
            } else if frame.kind == Kind::Address {
                self.shared.learn_address(self.node, &frame.body);
            } else {
                return Err(FrameError::Misplaced(frame.kind).into());
            }
        }
    }

    /// Returns the message if its sender is on the calling server and its receiver on this one.
    pub(crate) fn checked(&self, group: GroupId, envelope: Envelope) -> Result<Envelope, ReceiveError> {
        let Envelope { from, to, .. } = envelope;
        let is_honest =
            group.server_of(from) == self.node && group.server_of(to) == self.shared.identity.node;
        if is_honest { Ok(envelope) } else { Err(ReceiveError::Forged { from, to }) }
    }

    pub(crate) fn count_bytes(&self, body: usize) {
        if let Some(peer) = self.peer() {
            add(&peer.counters.bytes_received, frame::HEADER_LENGTH + body);
        }
    }

    fn record_end(&self, purpose: Purpose, end: Result<(), ReceiveError>) {
        let Err(error) = end else { return };
        let logger = &self.shared.logger;
        let is_broken = |cause: &io::Error| cause.kind() != io::ErrorKind::InvalidData;
        if matches!(&error, ReceiveError::Frame(FrameError::Broken(cause)) if is_broken(cause)) {
            return debug!(logger, "{error} -> wait until the peer connects again"; "peer" => %self.node);
        }
        let count = self.shared.counters.malformed.fetch_add(1, Ordering::Relaxed) + 1;

        event!(self.shared.conditions, "invalid_data", "closed a connection from {}: {error}", self.node; "peer" => %self.node, "purpose" => ?purpose,
                "times" => count);
    }
}
