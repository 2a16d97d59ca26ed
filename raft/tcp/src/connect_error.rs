//! Connection setup errors, for both incoming and outgoing connections.

use std::io;

use super::statistics::ConnectionRefusal;
use crate::consensus::NodeId;

/// An error establishing a connection.
#[derive(thiserror::Error)]
pub enum ConnectError {
    /// A client reached a server in a different cluster.
    #[error(
        "the server belongs to cluster {found:016x}, but this client expects cluster {expected:016x}; either \
         the address is wrong, or the cluster was restored, which needs a new client"
    )]
    OtherCluster {
        /// The cluster that the client expected.
        expected: u64,
        /// The server's cluster.
        found: u64,
    },
    /// A client without a cluster ID reached a single-server cluster, and another cluster at another address.
    #[error(
        "the client's addresses belong to different clusters ({found:016x} and {other:016x}), probably because \
         a server was started without `cluster` or `join`; make the servers join one cluster (see \
         \"Accidental split brain\" in docs/guide/recovery.md), or choose one with `cluster_id`"
    )]
    AmbiguousCluster {
        /// The server's cluster.
        found: u64,
        /// The cluster at the other address.
        other: u64,
    },
    /// The caller meant to connect to a different node.
    #[error("the peer expected {0} at this address, but reached a different node")]
    Misdirected(NodeId),
    /// Any other failure, with the message for the operator.
    #[error("{1}")]
    Other(ConnectionRefusal, String),
}

quorate_consensus::debug_with_message!(ConnectError: OtherCluster, AmbiguousCluster, Misdirected, Other);

impl ConnectionRefusal {
    /// Returns an error for this reason.
    pub(super) fn error(self, message: impl Into<String>) -> ConnectError {
        ConnectError::Other(self, message.into())
    }
}

impl ConnectError {
    /// Returns the error for an attempt that failed before the handshake.
    pub fn connect_failed(error: &io::Error) -> Self {
        ConnectionRefusal::ConnectFailed.error(format!("connection failed ({error})"))
    }

    /// Returns the error for a node that is not the expected one.
    pub fn other_node(found: Option<NodeId>, expected: NodeId) -> Self {
        let found = found.map_or("a new server".to_owned(), |node| node.to_string());
        ConnectionRefusal::OtherNode
            .error(format!("found {found} where {expected} was expected; correct the address or the node ID"))
    }

    /// Returns the error for a handshake response that refuses the connection with `code`.
    pub(super) fn refused_by_peer(code: u8) -> Self {
        let reason = ConnectionRefusal::of(code);
        reason.error(format!("the peer refused this node: {}", reason.advice()))
    }

    /// Returns the refusal reason, which is counted in the metrics and sent to the caller.
    pub(super) const fn refusal(&self) -> ConnectionRefusal {
        match self {
            Self::OtherCluster { .. } | Self::AmbiguousCluster { .. } => ConnectionRefusal::Cluster,
            Self::Misdirected(_) => ConnectionRefusal::OtherNode,
            Self::Other(reason, _) => *reason,
        }
    }

    /// Returns whether the problem persists until an operator intervenes.
    pub const fn is_permanent(&self) -> bool {
        self.is_credentials_error() || matches!(self.refusal(), ConnectionRefusal::Version)
    }

    /// Returns whether one side rejected the other's secret or certificate, or has no credentials.
    pub const fn is_credentials_error(&self) -> bool {
        matches!(
            self.refusal(),
            ConnectionRefusal::Secret
                | ConnectionRefusal::SecurityMode
                | ConnectionRefusal::Certificate
                | ConnectionRefusal::User
        )
    }
}

/// Classifies an I/O error that occurred during the handshake.
impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        #[cfg(feature = "tls")]
        if let Some(error) = error.get_ref().and_then(|cause| cause.downcast_ref()) {
            return crate::security::tls_codec::classify(error);
        }
        // The error kind for a timeout depends on the operating system.
        if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) {
            ConnectionRefusal::TimedOut.error("handshake timed out")
        } else if error.get_ref().is_some_and(|cause| cause.is::<Corrupt>()) {
            ConnectionRefusal::Corrupt.error("the peer's handshake message was corrupted in transit")
        } else {
            ConnectionRefusal::Broken.error(format!("connection lost during the handshake: {error}"))
        }
    }
}

/// A hello or an encrypted record was changed in transit, or a record was replayed from another connection.
#[derive(Debug, thiserror::Error)]
#[error("the received data was modified in transit")]
pub(super) struct Corrupt;

impl From<Corrupt> for io::Error {
    fn from(corrupt: Corrupt) -> Self {
        Self::new(io::ErrorKind::InvalidData, corrupt)
    }
}
