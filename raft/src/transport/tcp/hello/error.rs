//! The reasons for which a handshake fails.

use std::io;

use super::{Protection, VERSION, identity::Identity};
use crate::{
    consensus::NodeId,
    transport::{
        Role,
        tcp::{sockets::is_timeout, statistics::ConnectionRefusal},
    },
};

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum HandshakeError {
    #[error("the connection broke during the handshake: {0}")]
    Broken(io::Error),
    #[error("it did not introduce itself in time")]
    Silent,
    #[error("the program at this address does not use this protocol: check the address")]
    Foreign,
    #[error("its hello was damaged on the network")]
    Damaged,
    #[error(
        "it uses version {0} of the protocol, and this node version {VERSION}: run releases that support the same \
         version"
    )]
    Version(u16),
    #[error(
        "it belongs to cluster {theirs:016x}, and this node to cluster {ours:016x}: correct the address or the cluster's id"
    )]
    Cluster { theirs: u64, ours: u64 },
    #[error("it belongs to cluster {found:016x}, and this program to cluster {expected:016x}")]
    OtherCluster { expected: u64, found: u64 },
    #[error(
        "it belongs to cluster {found:016x}, and does not know yet whether that is a successor of this program's \
         cluster {expected:016x}"
    )]
    PredecessorsUnknown { expected: u64, found: u64 },
    #[error("{found} is there where {expected} was expected: correct the address or the node's id")]
    OtherNode { found: NodeId, expected: NodeId },
    #[error("it has called {0}, which is not at this address")]
    Misdirected(NodeId),
    #[error(
        "{node} has lost its data: its incarnation is {theirs:016x}, but was {known:016x} before. Remove it from \
         the cluster, and add it under a new id"
    )]
    Incarnation { node: NodeId, theirs: u64, known: u64 },
    #[error(
        "{0} runs twice: two processes connect with its id and its data, perhaps from a copy of its directory. Stop \
         one of them; until then, both are refused"
    )]
    DuplicateNode(NodeId),
    #[error("the incarnation of {node} cannot be stored: {source}; check the disk of this node")]
    IncarnationNotSaved { node: NodeId, source: io::Error },
    #[error(
        "it has no certificate that this node trusts: {0}; issue one with the cluster's certificate authority, or \
         run both nodes with TLS or both without"
    )]
    Certificate(io::Error),
    #[error("its certificate is not for {}", .0)]
    #[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only a certificate names a node"))]
    Unproved(Identity),
    #[error(
        "it has only the role `{}`, and has tried to connect as a server: that needs {}",
        .0.name(),
        Role::Server.credential()
    )]
    NotServer(Role),
    #[error(
        "it does not know this node's secret: give all servers the same one, and derive those of admins and clients \
         from it"
    )]
    Secret,
    #[error(
        "it uses {theirs}, and this program {ours}: set `secret_file` in all servers and clients of the cluster, or use TLS in \
         all of them"
    )]
    Protection { theirs: Protection, ours: Protection },
    #[error(
        "{0} belongs to the old cluster, whose state this one has taken over: stop it, put its directory aside, and \
         start it with `join` and an empty one"
    )]
    Predecessor(NodeId),
    #[error("{0} was removed from the cluster, so this node refuses it: stop {0}")]
    Removed(NodeId),
    #[error("this server is still starting, or does not belong to a cluster yet")]
    NotReady {
        /// The cluster of the calling node, or 0 if the caller is not a node.
        cluster: u64,
    },
    #[error("it refused this node: {}", .0.advice())]
    RefusedByPeer(ConnectionRefusal),
}

impl HandshakeError {
    /// Returns the reason under which the statistics count this error.
    pub(crate) const fn refusal(&self) -> ConnectionRefusal {
        match self {
            Self::Broken(_) => ConnectionRefusal::Broken,
            Self::Silent => ConnectionRefusal::Silent,
            Self::Foreign => ConnectionRefusal::Foreign,
            Self::Damaged => ConnectionRefusal::Damaged,
            Self::Version(_) => ConnectionRefusal::Version,
            Self::Cluster { .. } | Self::OtherCluster { .. } => ConnectionRefusal::Cluster,
            Self::OtherNode { .. } | Self::Misdirected(_) => ConnectionRefusal::OtherNode,
            Self::Incarnation { .. } => ConnectionRefusal::Incarnation,
            Self::DuplicateNode(_) => ConnectionRefusal::DuplicateNode,
            Self::IncarnationNotSaved { .. } => ConnectionRefusal::IncarnationNotSaved,
            Self::Certificate(_) | Self::Unproved(_) => ConnectionRefusal::Certificate,
            Self::NotServer(_) => ConnectionRefusal::Role,
            Self::Secret => ConnectionRefusal::Secret,
            Self::Protection { .. } => ConnectionRefusal::Protection,
            Self::Predecessor(_) => ConnectionRefusal::Predecessor,
            Self::Removed(_) => ConnectionRefusal::Removed,
            Self::NotReady { .. } | Self::PredecessorsUnknown { .. } => ConnectionRefusal::NotReady,
            Self::RefusedByPeer(reason) => *reason,
        }
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        if is_timeout(&error) {
            Self::Silent
        } else if error.get_ref().is_some_and(|cause| cause.is::<DecryptError>()) {
            Self::Damaged
        } else if error.kind() == io::ErrorKind::InvalidData {
            // Only TLS reports this kind of error.
            Self::Certificate(error)
        } else {
            Self::Broken(error)
        }
    }
}

/// A record could not be decrypted. It was changed in transit, or replayed from another connection.
#[derive(Debug, thiserror::Error)]
#[error("the received data was changed on the network")]
pub(crate) struct DecryptError;

impl From<DecryptError> for io::Error {
    fn from(altered: DecryptError) -> Self {
        Self::new(io::ErrorKind::InvalidData, altered)
    }
}
