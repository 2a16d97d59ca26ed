//! Errors that abort a comparison.

use std::{io, path::PathBuf};

/// An error during a load run.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    /// An I/O error occurred.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Our client has given up.
    #[error(transparent)]
    Call(#[from] quorate::client::CallError),
    /// Our consumer has given up.
    #[error(transparent)]
    Event(#[from] quorate_events::EventError),
    /// There is no connection to etcd.
    #[error("etcd cannot be reached: {0}")]
    Channel(#[from] tonic::transport::Error),
    /// etcd returned an error.
    #[error("etcd request failed: {}", .0.message())]
    Status(#[from] tonic::Status),
    /// The store returned an error or an unexpected response.
    #[error("request failed: {0}")]
    Unserved(String),
    /// No client received a response in time.
    #[error("the store is unresponsive")]
    Silent(#[from] tokio::time::error::Elapsed),
}

/// Why the stores cannot be compared.
#[derive(Debug, thiserror::Error)]
pub(super) enum EndToEndError {
    /// A server cannot be started.
    #[error("cannot start the servers ({0}); check for a missing `setpriv` (util-linux) or a full disk")]
    Start(#[from] io::Error),
    /// The data directory is on an in-memory file system.
    #[error("{} is on an in-memory file system; move the repository to a disk", path.display())]
    InMemory { path: PathBuf },
    /// The servers did not agree on a leader.
    #[error("{name} elected no leader within 30 s; check that the machine can run six servers")]
    NoLeader { name: &'static str },
    /// A server process exited.
    #[error("one of the {name} servers exited; check for a full disk")]
    Died { name: &'static str },
    /// A request was faster than the delay of the network allows.
    #[error("{name} responded in less than two round trips: some of its connections bypass the proxies")]
    Undelayed { name: &'static str },
    /// The load run failed.
    #[error("the {name} client failed ({source}); check that the machine can run six servers")]
    Load { name: &'static str, source: LoadError },
}
