//! A blocking connection: a socket, and the [`Codec`] that encrypts its bytes.

use std::{
    io::{self, BufRead, IoSlice, Read, Write as _},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;

#[cfg(feature = "tls")]
use super::security::tls_codec::TlsCodec;
use super::{
    connect_error::ConnectError,
    deadline::Deadline,
    frame::{self, Kind},
    options::TcpOptions,
    security::{Codec, PlainCodec, noise::NoiseCodec},
    sockets::{Socket, SocketWithDeadline},
};
use crate::consensus::NodeId;

/// The size of the read buffer during the handshake. It is small, because the other side may be a stranger.
const HANDSHAKE_BUFFER_BYTES: usize = 256;
/// The size of the read buffer after the handshake, and of the pieces that are encrypted at once.
const BUFFER_BYTES: usize = 64 << 10;
/// The size from which encrypted data is written before more is encrypted.
const MAX_UNSENT_BYTES: usize = 128 << 10;

/// A connection during its handshake. All reads and writes share one deadline, so the other side cannot delay the
/// handshake by sending single bytes.
pub(super) struct Channel {
    pub(super) codec: Arc<dyn Codec>,
    pub(super) reading: ReadHalf,
    pub(super) writing: WriteHalf,
}

impl Channel {
    /// Begins the handshake of an outgoing connection to `peer`, with the protection that `options` name.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS asks who is called"))]
    pub(super) fn initiate(
        options: &TcpOptions,
        socket: Socket,
        cluster: u64,
        peer: NodeId,
    ) -> Result<Self, ConnectError> {
        Self::new(options, socket, |socket| {
            #[cfg(feature = "tls")]
            if let Some(tls) = &options.tls {
                return Ok(Arc::new(TlsCodec::initiate(tls, socket, cluster, peer)?));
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
        let mut plain = Vec::new();
        codec.open(&[], &mut plain)?;
        let (raw, unread) = (vec![0; HANDSHAKE_BUFFER_BYTES], 0..plain.len());
        let reading = ReadHalf { socket: socket.clone(), codec: Arc::clone(&codec), raw, plain, unread };
        let writing = WriteHalf { socket, codec: Arc::clone(&codec), unsent: Vec::new() };
        Ok(Self { codec, reading, writing })
    }

    /// Ends the handshake, and returns the two directions, which different threads can use. From now on, a read or a
    /// write fails if the other side does nothing for `idle`.
    pub(super) fn split(self, idle: Duration) -> io::Result<(ReadHalf, WriteHalf)> {
        let Self { mut reading, mut writing, .. } = self;
        (reading.socket.deadline, writing.socket.deadline) = (None, None);
        reading.socket.socket.set_read_timeout(Some(idle))?;
        writing.socket.socket.set_write_timeout(Some(idle))?;
        reading.raw.resize(BUFFER_BYTES, 0);
        Ok((reading, writing))
    }
}

/// The receiving direction of a connection. It is buffered.
pub(crate) struct ReadHalf {
    socket: SocketWithDeadline,
    codec: Arc<dyn Codec>,
    /// The buffer into which the socket is read.
    raw: Vec<u8>,
    /// The data that was decrypted after the last read.
    plain: Vec<u8>,
    /// The part of `plain` that was not consumed yet. Without encryption, it is a part of `raw`.
    unread: Range<usize>,
}

impl ReadHalf {
    /// Returns the data that has arrived and was not consumed yet.
    pub(super) fn buffer(&self) -> &[u8] {
        let data = if self.codec.encrypts() { &self.plain } else { &self.raw };
        &data[self.unread.clone()]
    }
}

impl BufRead for ReadHalf {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.unread.is_empty() {
            match self.socket.read(&mut self.raw) {
                Ok(0) => return Ok(&[]),
                Ok(count) if self.codec.encrypts() => {
                    self.unread = 0..0;
                    self.plain.clear();
                    self.codec.open(&self.raw[..count], &mut self.plain)?;
                    self.unread = 0..self.plain.len();
                }
                Ok(count) => self.unread = 0..count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.buffer())
    }

    fn consume(&mut self, count: usize) {
        self.unread.start += count;
    }
}

impl Read for ReadHalf {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// The sending direction of a connection. It can be used by a thread that may block, and by one that may not.
pub(crate) struct WriteHalf {
    socket: SocketWithDeadline,
    codec: Arc<dyn Codec>,
    /// The encrypted data that the socket has not accepted yet.
    unsent: Vec<u8>,
}

impl WriteHalf {
    /// Sends `bytes`. Blocks until the socket has accepted them.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.send_vectored(&mut [IoSlice::new(bytes)])
    }

    /// Like [`send`](Self::send), for one frame.
    pub(crate) fn send_frame(&mut self, kind: Kind, body: &[u8]) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        frame::put(&mut buffer, kind, body);
        self.send(&buffer)
    }

    /// Like [`send`](Self::send), for several slices. What [`try_send`](Self::try_send) has left is sent before them.
    pub(super) fn send_vectored(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        if !self.codec.encrypts() {
            self.flush()?;
            return self.socket.write_slices(slices);
        }
        for piece in slices.iter().flat_map(|slice| slice.chunks(BUFFER_BYTES)) {
            if self.unsent.len() >= MAX_UNSENT_BYTES {
                self.flush()?;
            }
            self.codec.seal(piece, &mut self.unsent)?;
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        let written = self.socket.write_all(&self.unsent);
        self.unsent.clear();
        // A part of the data may be lost, so nothing may follow it.
        written.inspect_err(|_| self.socket.socket.shut())
    }

    /// Returns whether [`try_send`](Self::try_send) may be called. It may not while older data is waiting.
    pub(super) fn can_try_send(&self) -> bool {
        self.socket.socket.supports_try_write() && self.unsent.is_empty()
    }

    /// Sends as much of `slices` as the socket accepts without blocking, and keeps the rest. The next blocking send writes
    /// the rest, or returns the error if the connection has failed.
    pub(super) fn try_send(&mut self, mut slices: &mut [IoSlice<'_>]) {
        debug_assert!(self.unsent.is_empty(), "the data would overtake older data");
        let socket = &self.socket.socket;
        if !self.codec.encrypts() {
            let sent = socket.try_write_vectored(slices).unwrap_or(0);
            IoSlice::advance_slices(&mut slices, sent);
            slices.iter().for_each(|rest| self.unsent.extend_from_slice(rest));
        } else if slices.iter().all(|slice| self.codec.seal(slice, &mut self.unsent).is_ok()) {
            let sent = socket.try_write_vectored(&[IoSlice::new(&self.unsent)]).unwrap_or(0);
            self.unsent.drain(..sent);
        } else {
            // A part of the data is lost, so nothing may follow it.
            socket.shut();
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
