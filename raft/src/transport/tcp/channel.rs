//! The channel of a connection: a plain socket, or an encrypted one.

use std::{
    io::{self, IoSlice, Read, Write},
    time::Duration,
};

use super::{
    handshake::HandshakeError,
    identity::Identity,
    options::TcpOptions,
    secured::Secured,
    sockets::Socket,
    time::Deadline,
    visit::{Codec, PlainCodec},
};
use crate::{consensus::NodeId, env::net::TcpStream};

/// The receiving direction of a connection.
pub(crate) type Reading = Box<dyn Read + Send>;
/// The sending direction of a connection.
pub(crate) type Writing = Box<dyn Outgoing>;

/// The sending direction of a connection. It can be used by a thread that may wait, and by one that may not.
pub(crate) trait Outgoing: Write + Send {
    /// Returns whether [`write_at_once`](Self::write_at_once) can send anything. It cannot while earlier bytes still
    /// have to be sent with [`flush`](Write::flush).
    fn takes_at_once(&self) -> bool {
        false
    }

    /// Writes as many bytes as possible without blocking. Returns [`WouldBlock`](io::ErrorKind::WouldBlock) if it
    /// cannot write any.
    fn write_at_once(&mut self, _slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// A connection whose handshake is not finished.
pub(super) trait Channel {
    /// Returns a stream whose reads and writes fail after the deadline. The deadline applies to the whole handshake, so
    /// a peer cannot delay it by sending single bytes.
    fn before(&mut self, deadline: Deadline) -> Box<dyn Conversation + '_>;

    /// Splits the connection into its two directions, which different threads can use. A read or a write fails if the
    /// other side does nothing for `idle`.
    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)>;

    /// Returns the socket and the codec that encrypts its data, for callers that must never block.
    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>);

    /// Returns whether the other side has proved that it is `claimed`. Always true if the channel does not require a
    /// proof.
    fn proves(&self, claimed: &Identity) -> bool;
}

/// Both directions of a connection.
pub(super) trait Conversation: Read + Write {}

impl<T: Read + Write> Conversation for T {}

/// Creates the channel for an outgoing connection to `peer`.
#[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS asks who is called"))]
pub(super) fn call(
    options: &TcpOptions,
    socket: Socket,
    cluster: u64,
    peer: NodeId,
    deadline: Deadline,
) -> Result<Box<dyn Channel>, HandshakeError> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        return Ok(Box::new(tls.call(socket, cluster, peer, deadline)?));
    }
    if let Some(secret) = &options.secret {
        return Ok(Box::new(Secured::call(secret, socket, deadline)?));
    }
    Ok(Box::new(socket))
}

/// Creates the channel for an incoming connection.
pub(super) fn answer(
    options: &TcpOptions,
    socket: Socket,
    deadline: Deadline,
) -> Result<Box<dyn Channel>, HandshakeError> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        return Ok(Box::new(tls.answer(socket, deadline)?));
    }
    if let Some(secret) = &options.secret {
        return Ok(Box::new(Secured::answer(secret, socket, deadline)?));
    }
    Ok(Box::new(socket))
}

/// Without encryption.
impl Channel for Socket {
    fn before(&mut self, deadline: Deadline) -> Box<dyn Conversation + '_> {
        Box::new(Bounded { socket: self, deadline })
    }

    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)> {
        limit_waits(&self, idle)?;
        Ok((Box::new(Self::clone(&self)), self))
    }

    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>) {
        (*self, Box::new(PlainCodec))
    }

    fn proves(&self, _claimed: &Identity) -> bool {
        true
    }
}

impl Outgoing for Socket {
    fn takes_at_once(&self) -> bool {
        self.supports_try_write()
    }

    fn write_at_once(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.try_write_vectored(slices)
    }
}

/// A socket whose reads and writes fail after a deadline.
pub(super) struct Bounded<'a> {
    pub(super) socket: &'a TcpStream,
    pub(super) deadline: Deadline,
}

impl Bounded<'_> {
    fn remaining(&self) -> io::Result<Option<Duration>> {
        self.deadline.remaining().map(Some).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }
}

impl Read for Bounded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(self.remaining()?)?;
        self.socket.read(buffer)
    }
}

impl Write for Bounded<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(self.remaining()?)?;
        self.socket.write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

/// Makes reads and writes fail after they have waited for `idle`.
pub(super) fn limit_waits(socket: &TcpStream, idle: Duration) -> io::Result<()> {
    socket.set_read_timeout(Some(idle))?;
    socket.set_write_timeout(Some(idle))
}

/// Returns whether the error is a timeout. Operating systems report it with two different kinds.
pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}
