//! A connection: a socket, the [`Codec`] that encrypts its bytes, and a buffer for each direction.
//!
//! Peers, clients and snapshots all use it. It blocks during its handshake. After that, it either [still
//! does](Connection::blocking), or is [served by a poller](Connection::nonblocking).

use std::{
    io::{self, ErrorKind, Read, Write as _},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

#[cfg(feature = "tls")]
use super::security::tls_codec::TlsCodec;
use super::{
    connect_error::ConnectError,
    deadline::Deadline,
    frame::{self, Kind},
    options::TcpOptions,
    pacer::Pacer,
    security::{Codec, PlainCodec, noise::NoiseCodec},
    sockets::{Socket, SocketWithDeadline},
};
use crate::{consensus::NodeId, env::net::Event};

/// The size of one read during the handshake. It is small, because the other side may be a stranger.
const HANDSHAKE_READ_BYTES: usize = 256;
/// The size of one read after the handshake.
pub const READ_BYTES: usize = 64 << 10;
/// Data is encrypted in pieces of this size, so that a large frame is not in memory twice.
const PIECE_BYTES: usize = 256 << 10;
/// A buffer of up to this size is kept for later frames.
const KEPT_BYTES: usize = 4 << 20;

/// The two directions of a connection, which different threads can use.
///
/// All reads and writes of the handshake share one deadline, so the other side cannot delay it by sending
/// single bytes.
pub struct Connection {
    /// The receiving direction.
    pub reading: ReadHalf,
    /// The sending direction.
    pub writing: WriteHalf,
}

impl Connection {
    /// Begins the handshake of an outgoing connection to `peer`, with the protection that `options` name.
    ///
    /// A node names the cluster and the node that it `expected`, and a client does not.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS asks who is called"))]
    pub(super) fn initiate(
        options: &TcpOptions,
        socket: Socket,
        expected: Option<(u64, NodeId)>,
    ) -> Result<Self, ConnectError> {
        Self::new(options, socket, |socket| {
            #[cfg(feature = "tls")]
            if let Some(tls) = &options.tls {
                return Ok(Arc::new(TlsCodec::initiate(tls, socket, expected)?));
            }
            let Some(secret) = &options.secret else { return Ok(Arc::new(PlainCodec)) };
            Ok(Arc::new(NoiseCodec::initiate(secret, socket)?))
        })
    }

    /// Begins the handshake of an incoming connection.
    pub(super) fn respond(options: &TcpOptions, socket: Socket) -> Result<Self, ConnectError> {
        Self::new(options, socket, |socket| {
            #[cfg(feature = "tls")]
            if let Some(tls) = &options.tls {
                return Ok(Arc::new(TlsCodec::respond(tls, socket)?));
            }
            let Some(secret) = &options.secret else { return Ok(Arc::new(PlainCodec)) };
            Ok(Arc::new(NoiseCodec::respond(secret, socket)?))
        })
    }

    fn new(
        options: &TcpOptions,
        socket: Socket,
        secure: impl FnOnce(&mut SocketWithDeadline) -> Result<Arc<dyn Codec>, ConnectError>,
    ) -> Result<Self, ConnectError> {
        // The senders already combine messages, so the delay of Nagle's algorithm would only cost time.
        socket.set_nodelay(true)?;
        let deadline = Some(Deadline::after(options.setup_timeout()));
        let mut socket = SocketWithDeadline { socket, deadline };
        let codec = secure(&mut socket)?;
        // The handshake of TLS may have read the hello too.
        let mut data = Vec::new();
        codec.open(&[], &mut data)?;
        let writing = WriteHalf {
            socket: socket.clone(),
            codec: Arc::clone(&codec),
            unsent: Vec::new(),
            sent: 0,
            pacer: None,
        };
        Ok(Self { reading: ReadHalf { socket, codec, data, is_readable: true, is_ending: false }, writing })
    }

    /// Ends the handshake. From now on, a read or a write fails if the other side does nothing for `idle`.
    pub(super) fn blocking(mut self, idle: Duration) -> io::Result<Self> {
        self.reading.socket.deadline = None;
        self.writing.socket.deadline = None;
        self.reading.socket().set_read_timeout(Some(idle))?;
        self.reading.socket().set_write_timeout(Some(idle))?;
        Ok(self)
    }

    /// Ends the handshake. From now on, no read or write waits.
    pub(super) fn nonblocking(mut self) -> io::Result<Self> {
        self.reading.socket.deadline = None;
        self.writing.socket.deadline = None;
        self.reading.socket().set_nonblocking(true)?;
        Ok(self)
    }
}

/// The receiving direction of a connection.
pub struct ReadHalf {
    socket: SocketWithDeadline,
    /// It also knows the role that the other side has proved.
    pub codec: Arc<dyn Codec>,
    /// The decrypted data that has arrived. The reader removes what it has used.
    pub data: Vec<u8>,
    /// Whether there may be something to read, according to the poller.
    is_readable: bool,
    /// Whether the other side has stopped sending. Bytes may still be left to read.
    is_ending: bool,
}

impl ReadHalf {
    /// Returns the socket, to register it with a poller or to close it.
    pub const fn socket(&self) -> &Socket {
        &self.socket.socket
    }

    /// Records what a poller has reported.
    pub const fn on_event(&mut self, event: &Event) {
        self.is_readable |= event.is_readable;
        self.is_ending |= event.is_closed;
    }

    /// Reads once into `buffer`, and adds the decrypted bytes to `data`. Returns how many bytes it has read.
    /// At the end of the stream, the error is [`UnexpectedEof`](ErrorKind::UnexpectedEof).
    pub(super) fn fill(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.socket.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => return self.codec.open(&buffer[..count], &mut self.data).map(|()| count),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Like [`fill`](Self::fill), for a connection that a poller serves. Returns whether any bytes had
    /// arrived.
    pub fn try_fill(&mut self, buffer: &mut [u8]) -> io::Result<bool> {
        if !self.is_readable {
            return Ok(false);
        }
        let count = match self.fill(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            count => count?,
        };
        // Stopping after a short read saves a system call, but the poller does not report end of file twice.
        let is_drained = count < buffer.len() && !self.is_ending && self.socket().short_read_rearms_poller();
        self.is_readable = count > 0 && !is_drained;
        Ok(count > 0)
    }

    /// Removes `count` bytes of `data`, and gives back the memory of a very large frame.
    pub(super) fn discard(&mut self, count: usize) {
        if count > 0 {
            self.data.drain(..count);
            self.data.shrink_to(KEPT_BYTES);
        }
    }
}

/// For the hello.
impl Read for ReadHalf {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() {
            self.fill(&mut [0; HANDSHAKE_READ_BYTES])?;
        }
        self.data.as_slice().read(buffer).inspect(|count| self.discard(*count))
    }
}

/// The sending direction of a connection.
pub struct WriteHalf {
    socket: SocketWithDeadline,
    codec: Arc<dyn Codec>,
    /// Encrypted data, of which the socket has accepted the first `sent` bytes.
    unsent: Vec<u8>,
    sent: usize,
    /// Only a client connection between two servers has one.
    pub(super) pacer: Option<Box<Pacer>>,
}

impl WriteHalf {
    /// Returns how many of `wanted` bytes the caller may send next, as soon as the pacer allows any.
    pub fn poll_piece(&mut self, context: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        match &mut self.pacer {
            Some(pacer) => pacer.poll_piece(context, wanted),
            None => Poll::Ready(wanted),
        }
    }

    /// Sends `bytes`. Blocks until the socket has accepted them.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent =
            bytes.chunks(PIECE_BYTES).try_for_each(|piece| self.push(piece).and_then(|()| self.flush()));
        // A part of the data may be lost, so nothing may follow it.
        sent.inspect_err(|_| self.socket.socket.shut())
    }

    /// Like [`send`](Self::send), for one frame.
    pub fn send_frame(&mut self, kind: Kind, body: &[u8]) -> io::Result<()> {
        self.send(&frame::encode(kind, body))
    }

    /// Encrypts `bytes`, which [`try_flush`](Self::try_flush) then sends.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.codec.seal(bytes, &mut self.unsent)
    }

    /// Returns the number of bytes that the socket has not accepted yet.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent.len() - self.sent
    }

    /// Sends as much as the socket accepts without waiting. Returns whether that was all. If not, the poller
    /// reports when it has room.
    pub fn try_flush(&mut self) -> io::Result<bool> {
        match self.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            flushed => flushed.map(|()| true),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.unsent.len() {
            match self.socket.write(&self.unsent[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.unsent.clear();
        self.sent = 0;
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests;
