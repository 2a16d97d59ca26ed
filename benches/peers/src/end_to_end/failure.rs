//! Why the comparison ends without a result.

use std::{io, path::PathBuf};

/// Why a load was not executed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    /// A call of the operating system has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Our client has given up.
    #[error(transparent)]
    Call(#[from] quorate::client::CallError),
    /// There is no connection to etcd.
    #[error("etcd cannot be reached: {0}")]
    Channel(#[from] tonic::transport::Error),
    /// etcd says no.
    #[error("etcd does not serve: {}", .0.message())]
    Status(#[from] tonic::Status),
    /// An answer that is not the one asked for.
    #[error("the store does not serve: {0}")]
    Unserved(String),
    /// No client hears anything.
    #[error("the store has fallen silent")]
    Silent(#[from] tokio::time::error::Elapsed),
}

/// Why the stores cannot be compared.
#[derive(Debug, thiserror::Error)]
pub(super) enum EndToEndError {
    /// A server cannot be started.
    #[error(
        "servers cannot be started: see that `setpriv` (util-linux) is installed, and that the disk has room ({0})"
    )]
    Start(#[from] io::Error),
    /// Their data would not be on a disk.
    #[error("{} is in memory: build on a disk", path.display())]
    InMemory {
        /// Which directory.
        path: PathBuf,
    },
    /// They do not agree.
    #[error("no server of {name} leads within half a minute: see that the machine has room for six of them")]
    NoLeader {
        /// Whose.
        name: &'static str,
    },
    /// A process has ended.
    #[error("a server of {name} has died: see that the disk has room")]
    Died {
        /// Whose.
        name: &'static str,
    },
    /// A request was faster than the delay of the network allows.
    #[error("{name} has answered in less than two round trips: some of its connections bypass the proxies")]
    Undelayed {
        /// Whose.
        name: &'static str,
    },
    /// The load was not executed.
    #[error("the client of {name} has failed: see that the machine has room for six servers ({source})")]
    Load {
        /// Whose.
        name: &'static str,
        /// Why.
        source: LoadError,
    },
}
