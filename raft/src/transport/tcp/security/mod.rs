//! The channel of a connection: a plain socket, or an encrypted one.

pub(crate) mod noise;
pub(crate) mod noise_records;
pub(crate) mod reload;
pub(crate) mod secret;
mod secret_keys;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(feature = "tls")]
mod tls_channel;

use std::{
    io::{self, IoSlice, Read, Write},
    time::Duration,
};

use super::{
    deadline::Deadline,
    hello::{error::HandshakeError, identity::Identity},
    sockets::Socket,
};
use crate::{env::net::TcpStream, transport::Role};

/// The receiving direction of a connection.
pub(crate) type Reading = Box<dyn Read + Send>;
/// The sending direction of a connection.
pub(crate) type Writing = Box<dyn Outgoing>;

/// The sending direction of a connection. It can be used by a thread that may wait, and by one that may not.
pub(crate) trait Outgoing: Write + Send {
    /// Returns whether [`try_write`](Self::try_write) can send anything. It cannot while earlier bytes still
    /// have to be sent with [`flush`](Write::flush).
    fn can_try_write(&self) -> bool {
        false
    }

    /// Writes as many bytes as possible without blocking. Returns [`WouldBlock`](io::ErrorKind::WouldBlock) if it
    /// cannot write any.
    fn try_write(&mut self, _slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// A connection whose handshake is not finished.
pub(super) trait Channel {
    /// Returns a stream whose reads and writes fail after the deadline. The deadline applies to the whole handshake, so
    /// a peer cannot delay it by sending single bytes.
    fn before(&mut self, deadline: Deadline) -> Box<dyn Stream + '_>;

    /// Splits the connection into its two directions, which different threads can use. A read or a write fails if the
    /// other side does nothing for `idle`.
    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)>;

    /// Returns the socket and the codec that encrypts its data, for callers that must never block.
    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>);

    /// Returns the role that the other side has proved.
    fn role(&self) -> Role;

    /// Checks that the other side may be the node `claimed`. Unless a certificate names its node, every server may.
    fn check_identity(&self, _claimed: &Identity) -> Result<(), HandshakeError> {
        require_server(self.role())
    }
}

fn require_server(role: Role) -> Result<(), HandshakeError> {
    if role == Role::Server { Ok(()) } else { Err(HandshakeError::NotServer(role)) }
}

/// Both directions of a connection.
pub(super) trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// Without encryption.
impl Channel for Socket {
    fn before(&mut self, deadline: Deadline) -> Box<dyn Stream + '_> {
        Box::new(SocketWithDeadline { socket: self, deadline })
    }

    fn split(self: Box<Self>, idle: Duration) -> io::Result<(Reading, Writing)> {
        set_timeouts(&self, idle)?;
        Ok((Box::new(Self::clone(&self)), self))
    }

    fn into_codec(self: Box<Self>) -> (Socket, Box<dyn Codec>) {
        (*self, Box::new(PlainCodec))
    }

    /// Any caller could claim to be a server, so a weaker role would protect nothing.
    fn role(&self) -> Role {
        Role::Server
    }
}

impl Outgoing for Socket {
    fn can_try_write(&self) -> bool {
        self.supports_try_write()
    }

    fn try_write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.try_write_vectored(slices)
    }
}

/// A socket whose reads and writes fail after a deadline.
pub(super) struct SocketWithDeadline<'a> {
    pub(super) socket: &'a Socket,
    pub(super) deadline: Deadline,
}

impl SocketWithDeadline<'_> {
    fn remaining(&self) -> io::Result<Option<Duration>> {
        self.deadline.remaining().map(Some).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }
}

impl Read for SocketWithDeadline<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(self.remaining()?)?;
        self.socket.read(buffer)
    }
}

impl Write for SocketWithDeadline<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(self.remaining()?)?;
        (&**self.socket).write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes reads and writes fail after they have waited for `idle`.
pub(super) fn set_timeouts(socket: &TcpStream, idle: Duration) -> io::Result<()> {
    socket.set_read_timeout(Some(idle))?;
    socket.set_write_timeout(Some(idle))
}

/// Encrypts and decrypts the bytes of a socket, for a thread that reads and writes the socket itself.
pub(crate) trait Codec: Send {
    /// Removes the complete records from the front of `raw`, and appends their contents to `plain`.
    fn open(&mut self, raw: &mut Vec<u8>, plain: &mut Vec<u8>) -> io::Result<()>;

    /// Encrypts `plain`, and appends the result to `raw`.
    fn seal(&mut self, plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()>;
}

/// Without encryption.
pub(super) struct PlainCodec;

impl Codec for PlainCodec {
    fn open(&mut self, raw: &mut Vec<u8>, plain: &mut Vec<u8>) -> io::Result<()> {
        plain.append(raw);
        Ok(())
    }

    fn seal(&mut self, plain: &[u8], raw: &mut Vec<u8>) -> io::Result<()> {
        raw.extend_from_slice(plain);
        Ok(())
    }
}
