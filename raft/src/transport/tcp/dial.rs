//! Connects to a peer.

use std::{io, time::Duration};

use super::{hello::error::HandshakeError, statistics::ConnectionRefusal};
use crate::env::net::{TcpStream, resolve};

/// Why a peer could not be connected to.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("its address cannot be resolved: {0}")]
    Unresolved(io::Error),
    #[error("its address resolves to no IP address")]
    NoAddress,
    #[error("nobody answers there ({0})")]
    Unanswered(io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
}

impl DialError {
    /// Returns whether the problem lasts until an operator changes something.
    pub(crate) const fn will_last(&self) -> bool {
        self.is_of_credentials() || matches!(self.refusal(), ConnectionRefusal::Version)
    }

    /// Returns whether one side has not accepted the secret or the certificate of the other, or has none.
    pub(crate) const fn is_of_credentials(&self) -> bool {
        matches!(
            self.refusal(),
            ConnectionRefusal::Secret | ConnectionRefusal::Protection | ConnectionRefusal::Certificate
        )
    }

    /// Returns the reason under which the statistics count this error.
    pub(super) const fn refusal(&self) -> ConnectionRefusal {
        match self {
            Self::Unresolved(_) | Self::NoAddress | Self::Unanswered(_) => ConnectionRefusal::Unanswered,
            Self::Handshake(error) => error.refusal(),
        }
    }
}

/// Tries each IP address that `address` resolves to.
pub(super) fn reach(
    address: &str,
    timeout: Duration,
    is_stopping: impl Fn() -> bool,
) -> Result<TcpStream, DialError> {
    let places = resolve(address).map_err(DialError::Unresolved)?;
    let mut last = DialError::NoAddress;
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
