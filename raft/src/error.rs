//! The error for which a server or a group does not start.

use std::{io, path::PathBuf};

use crate::{
    log::OpenError,
    node::{StartError, StopReason},
    protocol::VersionSupport,
    transport::tcp::{SecretError, TcpError},
};

/// The advice for a directory that a server cannot use any more. It must never say to delete the directory,
/// because that may have the only copy of an entry.
const TAKE_OVER: &str = "If every group has a leader without this server, move its directory aside, and start it at \
    the same address with `join` and `take_over`. Keep the old directory until all groups are healthy, because a recovery \
    may need it. If a group cannot elect a leader, see docs/guide/recovery.md";

/// Why a server or a group does not start, or why a server does not keep running. Each message says what to
/// do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The program has asked for something impossible, such as a cluster whose list lacks this server, or a
    /// group without a name. Or another process uses the directory.
    #[error("{0}")]
    Config(String),
    /// The other servers do not let this one create or join a cluster, or the cluster cannot have the group.
    #[error("{0}")]
    Refused(String),
    /// The timeout has passed before the other servers were ready. It is safe to try again.
    #[error("{0}")]
    TimedOut(String),
    /// The data need a later [version](crate::Replicated::VERSION) of the program.
    #[error("{0}")]
    ProgramTooOld(String),
    /// The server was removed from its cluster.
    #[error(
        "this server was removed from its cluster: to make it a new member, empty its directory and start it with `join`"
    )]
    Removed,
    /// The directory cannot be used.
    #[error("cannot use the directory {}: {cause}; check that the disk works and has free space, and that this process may write there", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// A file in the directory is damaged or missing, or belongs to another server.
    #[error("{0}. {TAKE_OVER}")]
    Damaged(String),
    /// Entries or the snapshot of the metadata or of the main group are damaged, and no other server has
    /// helped within the [timeout](crate::ServerBuilder::timeout), or there is none.
    #[error("{0}")]
    NotRepaired(String),
    /// The server cannot listen at its address.
    #[error(
        "cannot listen at {address}: {cause}; check that the address belongs to this machine, and that no other \
         program uses it"
    )]
    Listen {
        /// The address.
        address: String,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The operating system cannot start a thread.
    #[error("cannot start a thread: {0}; raise the limit on threads, or stop other programs")]
    Thread(io::Error),
    /// [`run_until_signal`](crate::Server::run_until_signal) cannot catch the signals.
    #[error("cannot catch SIGTERM and SIGINT: {0}; raise the limit on open files (`ulimit -n`)")]
    Signals(io::Error),
    /// The secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The configuration of the network is not usable.
    #[error(transparent)]
    Network(#[from] TcpError),
    /// The log cannot be opened.
    #[error("{}", describe(.0))]
    Log(OpenError),
    /// The node does not start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The server has stopped.
    #[error(transparent)]
    Stopped(StopReason),
}

quorate_consensus::debug_as_display!(ServerError);

impl From<OpenError> for ServerError {
    fn from(error: OpenError) -> Self {
        Self::Log(error)
    }
}

impl VersionSupport {
    /// Fails if the program does not support the version that it needs.
    pub(crate) fn check(self) -> Result<(), ServerError> {
        let Self { known, needed } = self;
        if known >= needed {
            return Ok(());
        }
        Err(ServerError::ProgramTooOld(format!(
            "the servers have switched to version {needed} of the state, and this program supports it only up to version \
             {known}: start a program that supports version {needed}"
        )))
    }
}

/// Describes an error of the log. For damage, it gives the advice for a server instead of that for a single
/// node.
fn describe(error: &OpenError) -> String {
    if let OpenError::Damaged(damage) = error {
        format!("{damage}; check the disk. {TAKE_OVER}")
    } else {
        error.to_string()
    }
}
