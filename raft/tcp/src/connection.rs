//! A connection: a socket, the [`Codec`] that encrypts its bytes, and a buffer for each direction.
//!
//! One type is used for peers, clients and snapshots. The handshake uses blocking I/O. Afterward, the
//! connection either [stays blocking](Connection::blocking) or is [driven by a
//! poller](Connection::nonblocking).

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

/// The read size during the handshake, kept small because the peer is not yet authenticated.
const HANDSHAKE_READ_BYTES: usize = 256;
/// The read size after the handshake.
pub const READ_BYTES: usize = 64 << 10;
/// Data is encrypted in pieces of this size, so that a large frame is not held in memory twice.
const PIECE_BYTES: usize = 256 << 10;
/// A buffer of up to this size is kept for later frames.
const KEPT_BYTES: usize = 4 << 20;

/// The two halves of a connection, which can be used from different threads.
///
/// All handshake reads and writes share one deadline, so a peer cannot prolong the handshake by trickling
/// bytes.
pub struct Connection {
    /// The read half.
    pub reading: ReadHalf,
    /// The write half.
    pub writing: WriteHalf,
}

impl Connection {
    /// Starts the handshake on an outgoing connection, using the security mode set in `options`.
    ///
    /// Nodes pass the `expected` cluster and node; clients pass `None`.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS needs the expected peer"))]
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

    /// Starts the handshake on an incoming connection.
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
        // Senders already batch messages, so Nagle's algorithm would only add latency.
        socket.set_nodelay(true)?;
        let deadline = Some(Deadline::after(options.setup_timeout()));
        let mut socket = SocketWithDeadline { socket, deadline };
        let codec = secure(&mut socket)?;
        // The TLS handshake may already have buffered the hello.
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

    /// Finishes the handshake and stays in blocking mode, with `idle` as the read and write timeout.
    pub(super) fn blocking(mut self, idle: Duration) -> io::Result<Self> {
        self.reading.socket.deadline = None;
        self.writing.socket.deadline = None;
        self.reading.socket().set_read_timeout(Some(idle))?;
        self.reading.socket().set_write_timeout(Some(idle))?;
        Ok(self)
    }

    /// Finishes the handshake and switches to non-blocking mode.
    pub(super) fn nonblocking(mut self) -> io::Result<Self> {
        self.reading.socket.deadline = None;
        self.writing.socket.deadline = None;
        self.reading.socket().set_nonblocking(true)?;
        Ok(self)
    }
}

/// The read half of a connection.
pub struct ReadHalf {
    socket: SocketWithDeadline,
    /// The connection's codec, which also holds the peer's authenticated role.
    pub codec: Arc<dyn Codec>,
    /// Received plaintext. The reader removes the bytes it has consumed.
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

    /// Records a readiness event from the poller.
    pub const fn on_event(&mut self, event: &Event) {
        self.is_readable |= event.is_readable;
        self.is_ending |= event.is_closed;
    }

    /// Reads once into `buffer` and appends the decrypted bytes to `data`. Returns the number of bytes read,
    /// or [`UnexpectedEof`](ErrorKind::UnexpectedEof) at the end of the stream.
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

    /// Like [`fill`](Self::fill), for a non-blocking connection. Returns whether any bytes were read.
    pub fn try_fill(&mut self, buffer: &mut [u8]) -> io::Result<bool> {
        if !self.is_readable {
            return Ok(false);
        }
        let count = match self.fill(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            count => count?,
        };
        // A short read means that the socket is drained, so stopping there saves a system call. Keep reading
        // if the peer has closed its side, because the poller does not report end of file twice.
        let is_drained = count < buffer.len() && !self.is_ending && self.socket().short_read_rearms_poller();
        self.is_readable = count > 0 && !is_drained;
        Ok(count > 0)
    }

    /// Removes the first `count` bytes of `data`, and frees excess capacity left by a very large frame.
    pub(super) fn discard(&mut self, count: usize) {
        if count > 0 {
            self.data.drain(..count);
            self.data.shrink_to(KEPT_BYTES);
        }
    }
}

/// Used to read the hello.
impl Read for ReadHalf {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() {
            self.fill(&mut [0; HANDSHAKE_READ_BYTES])?;
        }
        self.data.as_slice().read(buffer).inspect(|count| self.discard(*count))
    }
}

/// The write half of a connection.
pub struct WriteHalf {
    socket: SocketWithDeadline,
    codec: Arc<dyn Codec>,
    /// Encrypted data, of which the socket has accepted the first `sent` bytes.
    unsent: Vec<u8>,
    sent: usize,
    /// Set only on client connections between two servers.
    pub(super) pacer: Option<Box<Pacer>>,
}

impl WriteHalf {
    /// Polls until the pacer allows sending, then returns how many of the `wanted` bytes may be sent.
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
        // After a partial write the stream is unusable, so close it.
        sent.inspect_err(|_| self.socket.socket.shut())
    }

    /// Like [`send`](Self::send), for one frame.
    pub fn send_frame(&mut self, kind: Kind, body: &[u8]) -> io::Result<()> {
        self.send(&frame::encode(kind, body))
    }

    /// Encrypts `bytes` and buffers them for [`try_flush`](Self::try_flush).
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.codec.seal(bytes, &mut self.unsent)
    }

    /// Returns the number of bytes that the socket has not accepted yet.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent.len() - self.sent
    }

    /// Writes as much as possible without blocking. Returns whether everything was written; if not, the
    /// poller reports when the socket is writable again.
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
