//! Why a transport cannot start.

use std::{io, net::SocketAddr, path::PathBuf};

use super::options::TcpOptionsError;
use crate::{consensus::NodeId, util::resource_errors::remedy};

/// Why a transport cannot start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TcpError {
    /// The options are not valid.
    #[error("these options are not valid: {0}")]
    Options(TcpOptionsError),
    /// The identity is not valid.
    #[error("a node's id cannot be 0: number nodes from 1")]
    Identity,
    /// No messages would reach a replica with this id.
    #[error(
        "{replica} cannot run on the server {server}: put the server's id into the low 32 bits of its id"
    )]
    Replica {
        /// The id of the replica.
        replica: NodeId,
        /// The id of this transport.
        server: NodeId,
    },
    /// The transport cannot listen on the address.
    #[error(
        "cannot listen for peers: {0}; {remedy}",
        remedy = remedy(
            .0,
            "check that the address belongs to this machine, and that no other program uses it"
        )
    )]
    Listen(io::Error),
    /// Other machines can reach the address, and neither a secret nor TLS protects it.
    #[error(
        "{0} can be reached from other machines, which could pretend to be nodes of the cluster. Give all \
         nodes the same secret (`TcpOptions::secret`); or use certificates (`TcpOptions::tls`, with the \
         feature `tls`); or, if only the cluster's nodes can reach this network, set `TcpOptions::insecure`"
    )]
    Unprotected(SocketAddr),
    /// The operating system cannot start a thread, or create the poller that the thread needs.
    #[error(
        "cannot start a thread: {0}; {remedy}",
        remedy = remedy(.0, "raise the limit on threads, or stop other programs")
    )]
    Thread(io::Error),
    /// The directory for snapshots cannot be used.
    #[error(
        "cannot store arriving snapshots in {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(.cause, "create the directory, and allow this process to write to it")
    )]
    SnapshotDirectory {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The options name no file for the peers' incarnations.
    #[error(
        "after a restart, this node could not recognize a peer that has lost its data, and acknowledged \
         commands could be lost. Set `TcpOptions::incarnations` to a file in the node's data directory"
    )]
    NoIncarnationsFile,
    /// The file with the peers' incarnations cannot be read.
    #[error(
        "cannot read the peers' incarnations in {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(
            .cause,
            "if the file is damaged, restore it, or delete it if no peer has lost its data"
        )
    )]
    Incarnations {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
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
