//! Transport startup errors.

use std::{io, net::SocketAddr, path::PathBuf};

use super::options::TcpOptionsError;
use crate::{consensus::NodeId, util::resource_errors::remedy};

/// An error starting a transport.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TcpError {
    /// The options are not valid.
    #[error("invalid TCP options: {0}")]
    Options(TcpOptionsError),
    /// The identity is not valid.
    #[error("node ID must be greater than 0")]
    Identity,
    /// Messages could not be routed to a replica with this ID.
    #[error(
        "{replica} cannot run on server {server}: the low 32 bits of the replica ID must equal the server \
         ID"
    )]
    Replica {
        /// The replica ID.
        replica: NodeId,
        /// This transport's node ID.
        server: NodeId,
    },
    /// The transport cannot listen on the address.
    #[error(
        "cannot listen for peers: {0}; {remedy}",
        remedy = remedy(
            .0,
            "check that the address belongs to this machine and is not already in use"
        )
    )]
    Listen(io::Error),
    /// Other machines can reach the address, and neither a secret nor TLS protects it.
    #[error(
        "{0} can be reached from other machines, which could impersonate cluster nodes; set the same \
         `TcpOptions::secret` on all nodes (see docs/guide/security.md for `TcpOptions::tls` and \
         `TcpOptions::insecure`)"
    )]
    Unprotected(SocketAddr),
    /// The operating system cannot start a thread, or create the poller that the thread needs.
    #[error(
        "cannot start a thread: {0}; {remedy}",
        remedy = remedy(.0, "raise the thread limit")
    )]
    Thread(io::Error),
    /// The snapshot directory cannot be used.
    #[error(
        "cannot store incoming snapshots in {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(.cause, "check that the directory exists and is writable by this process")
    )]
    SnapshotDirectory {
        /// The directory.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },
    /// The options do not specify an incarnations file.
    #[error(
        "without an incarnations file, this node cannot detect after a restart that a peer lost its data, \
         so acknowledged commands could be lost; set `TcpOptions::incarnations` to a file in the node's \
         data directory"
    )]
    NoIncarnationsFile,
    /// The incarnations file cannot be read.
    #[error(
        "cannot read the peers' incarnations in {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(
            .cause,
            "if the file is corrupt, restore it (deleting it is safe only if no peer has lost its data)"
        )
    )]
    Incarnations {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },
}

quorate_consensus::debug_with_message! {
    TcpError: Options, Identity, Replica, Listen, Unprotected, Thread, SnapshotDirectory, NoIncarnationsFile,
    Incarnations
}

impl From<TcpOptionsError> for TcpError {
    fn from(error: TcpOptionsError) -> Self {
        Self::Options(error)
    }
}
