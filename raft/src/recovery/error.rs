//! The errors of recovering a cluster.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    consensus::{NodeId, StorageError},
    data_dir::RestoredClusterError,
    error::ServerError,
    group::GroupId,
    storage::OpenError,
};

/// Why a cluster cannot be recovered from these directories.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// A file or directory cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The directory does not contain the data of a member of a cluster.
    #[error(
        "{} is not the directory of a member of a cluster: use the directories that were given to `Server::open`, \
         and only those of members", .0.display()
    )]
    NoMember(PathBuf),
    /// The identity of the server cannot be read.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The directories belong to different clusters.
    #[error(
        "{} and {} belong to different clusters: recover one cluster at a time", one.display(), other.display()
    )]
    OtherCluster {
        /// One directory.
        one: PathBuf,
        /// A directory of another cluster.
        other: PathBuf,
    },
    /// One directory is a copy of another.
    #[error(
        "{} and {} are both directories of {node}, and one is a copy: use only the one with which the server ran \
         last", one.display(),
        other.display()
    )]
    SameServer {
        /// The server.
        node: NodeId,
        /// One directory.
        one: PathBuf,
        /// The other one.
        other: PathBuf,
    },
    /// Two servers have committed different entries. That is only possible if a server has voted after it had lost entries
    /// without noticing, for example because its directory was replaced by an older copy.
    #[error(
        "{} and {} have committed different entries at index {index} of {group}, so no cluster can keep both: leave out the \
         directories with the history that you give up", one.display(), other.display()
    )]
    Diverged {
        /// The group.
        group: GroupId,
        /// An index at which the logs differ.
        index: u64,
        /// One directory.
        one: PathBuf,
        /// A directory with another entry.
        other: PathBuf,
    },
    /// The metadata cannot be recovered, without which no cluster can run.
    #[error(
        "cannot create a new cluster from these directories: {0}. If there is no other survivor, restore a backup"
    )]
    MetadataLost(String),
    /// The plan [has a loss](super::Plan::has_loss), which the text describes.
    #[error(
        "{0}. If no other directory and no backup has more, call `Plan::accept_loss` to continue without that"
    )]
    LossNotAccepted(String),
    /// A server is running with this data.
    #[error("a server is running with the data in {}: stop it first", .0.display())]
    InUse(PathBuf),
    /// The data has changed since the inspection.
    #[error("the data in {} has changed since the inspection: inspect all directories again", .0.display())]
    Changed(PathBuf),
    /// The log of a surviving server cannot be read.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// An entry of a surviving server cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The new directory cannot be created.
    #[error(transparent)]
    RestoredCluster(#[from] RestoredClusterError),
}

quorate_consensus::debug_as_display!(RecoveryError);

impl RecoveryError {
    pub(super) fn read(path: &Path, source: io::Error) -> Self {
        Self::Read { path: path.to_owned(), source }
    }
}
