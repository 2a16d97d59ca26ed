//! Why a connection could not be established, on either side.

use std::io;

use super::statistics::ConnectionRefusal;
use crate::consensus::NodeId;

/// Why a connection could not be established. The messages call the other side "it".
#[derive(thiserror::Error)]
pub enum ConnectError {
    /// A client has reached a server of another cluster.
    #[error("it belongs to cluster {found:016x}, and this program to cluster {expected:016x}")]
    OtherCluster {
        /// The cluster that the client wants.
        expected: u64,
        /// The cluster of the server.
        found: u64,
    },
    /// A node has called this one instead of another.
    #[error("it has called {0}, which is not at this address")]
    Misdirected(NodeId),
    /// Any other failure, with the message for the operator.
    #[error("{1}")]
    Other(ConnectionRefusal, String),
}

quorate_consensus::debug_with_message!(ConnectError: OtherCluster, Misdirected, Other);

impl ConnectionRefusal {
    /// Returns an error for this reason.
    pub(super) fn error(self, message: impl Into<String>) -> ConnectError {
        ConnectError::Other(self, message.into())
    }
}

impl ConnectError {
    /// Returns the error for an attempt that has failed before the handshake.
    pub fn connect_failed(error: &io::Error) -> Self {
        ConnectionRefusal::ConnectFailed.error(format!("nobody answers there ({error})"))
    }

    /// Returns the error for a node that is not the expected one.
    pub fn other_node(found: Option<NodeId>, expected: NodeId) -> Self {
        let found = found.map_or("a new server".to_owned(), |node| node.to_string());
        ConnectionRefusal::OtherNode.error(format!(
            "{found} is there where {expected} was expected: correct the address or the node's id"
        ))
    }

    /// Returns the error for an answer that refuses the connection with `code`.
    pub(super) fn refused_by_peer(code: u8) -> Self {
        let reason = ConnectionRefusal::of(code);
        reason.error(format!("it refused this node: {}", reason.advice()))
    }

    /// Returns the reason for the refusal. It is counted in the statistics, and sent to the caller.
    pub(super) const fn refusal(&self) -> ConnectionRefusal {
        match self {
            Self::OtherCluster { .. } => ConnectionRefusal::Cluster,
            Self::Misdirected(_) => ConnectionRefusal::OtherNode,
            Self::Other(reason, _) => *reason,
        }
    }

    /// Returns whether the problem lasts until an operator changes something.
    pub const fn is_permanent(&self) -> bool {
        self.is_credentials_error() || matches!(self.refusal(), ConnectionRefusal::Version)
    }

    /// Returns whether one side has not accepted the secret or the certificate of the other, or has none.
    pub const fn is_credentials_error(&self) -> bool {
        matches!(
            self.refusal(),
            ConnectionRefusal::Secret | ConnectionRefusal::SecurityMode | ConnectionRefusal::Certificate
        )
    }
}

/// Converts an error during the handshake.
impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        // Operating systems report a timeout with two different kinds.
        if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) {
            ConnectionRefusal::TimedOut.error("it did not introduce itself in time")
        } else if error.get_ref().is_some_and(|cause| cause.is::<Corrupt>()) {
            ConnectionRefusal::Corrupt.error("its hello was damaged on the network")
        } else if error.kind() == io::ErrorKind::InvalidData {
            // Only TLS reports this kind of error.
            ConnectionRefusal::Certificate.error(format!(
                "it has no certificate that this node trusts: {error}; issue one with the cluster's certificate \
                 authority, or run both nodes with TLS or both without"
            ))
        } else {
            ConnectionRefusal::Broken.error(format!("the connection broke during the handshake: {error}"))
        }
    }
}

/// A hello or an encrypted record was changed in transit, or a record was replayed from another connection.
#[derive(Debug, thiserror::Error)]
#[error("the received data was changed on the network")]
pub(super) struct Corrupt;

impl From<Corrupt> for io::Error {
    fn from(corrupt: Corrupt) -> Self {
        Self::new(io::ErrorKind::InvalidData, corrupt)
    }
}
