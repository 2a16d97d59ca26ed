//! Connects to a peer.

use std::{io, time::Duration};

use super::{
    channel::{self, Reading, Writing},
    greeting::Purpose,
    handshake::{HandshakeError, Terms},
    peer::Peer,
    shared::Shared,
    sockets::OpenSocket,
    sockets::Socket,
    statistics::ConnectionRefusal,
};
use crate::env::net::{TcpStream, resolve};

/// A connection to a peer whose handshake was successful.
pub(super) struct Connection {
    pub(super) reading: Reading,
    pub(super) writing: Writing,
    pub(super) terms: Terms,
    /// Dropping it closes the connection.
    pub(super) open: OpenSocket,
}

/// Why a peer could not be connected to.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("its address cannot be resolved: {0}")]
    Unresolved(io::Error),
    #[error("its address resolves to no IP address")]
    Nowhere,
    #[error("nobody answers there ({0})")]
    Unanswered(io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
}

impl DialError {
    /// Returns whether the problem lasts until an operator changes something.
    pub(crate) const fn will_last(&self) -> bool {
        matches!(
            self.refusal(),
            ConnectionRefusal::Secret
                | ConnectionRefusal::Protection
                | ConnectionRefusal::Certificate
                | ConnectionRefusal::Version
        )
    }

    /// Returns the reason under which the statistics count this error.
    pub(super) const fn refusal(&self) -> ConnectionRefusal {
        match self {
            Self::Unresolved(_) | Self::Nowhere | Self::Unanswered(_) => ConnectionRefusal::Unanswered,
            Self::Handshake(error) => error.refusal(),
        }
    }
}

/// Connects to `peer`. The address is resolved each time.
pub(super) fn dial(shared: &Shared, peer: &Peer, purpose: Purpose) -> Result<Connection, DialError> {
    let is_stopping = || shared.threads.are_stopping();
    let (socket, open) = loop {
        let address = peer.address();
        let socket = Socket::new(reach(&address, shared.options.connect_timeout, is_stopping)?);
        if let Some(open) = peer.add_socket(&socket, &address).map_err(HandshakeError::from)? {
            break (socket, open);
        }
    };
    // The sender already combines messages, so the delay of Nagle's algorithm would only cost time.
    socket.set_nodelay(true).map_err(HandshakeError::from)?;
    let introduction = shared.introduction();
    let (cluster, deadline) = (shared.identity.cluster, introduction.deadline);
    let mut channel = channel::call(&shared.options, socket, cluster, peer.id, deadline)?;
    let terms = introduction.call(&mut *channel, peer.id, purpose)?;
    let (reading, writing) = channel.split(shared.options.idle_timeout).map_err(HandshakeError::from)?;
    Ok(Connection { reading, writing, terms, open })
}

/// Tries each IP address that `address` resolves to.
pub(super) fn reach(
    address: &str,
    timeout: Duration,
    is_stopping: impl Fn() -> bool,
) -> Result<TcpStream, DialError> {
    let places = resolve(address).map_err(DialError::Unresolved)?;
    let mut last = DialError::Nowhere;
    for place in places {
        if is_stopping() {
            break;
        }
        match TcpStream::connect_timeout(&place, timeout) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = DialError::Unanswered(error),
        }
    }
    Err(last)
}
