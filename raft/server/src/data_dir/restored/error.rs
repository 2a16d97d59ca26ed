//! The errors of backups and recoveries, which both end in a restored cluster.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    consensus::{NodeId, StorageError},
    error::ServerError,
    group::GroupId,
    log::OpenError,
};

/// Why a backup cannot be taken, read or restored, or why a cluster cannot be recovered. Each message says
/// what to do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// A file or directory cannot be read or written.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The directory for the new cluster is not empty.
    #[error("{} is not empty: name a directory that is, or that does not exist yet", .0.display())]
    NotEmpty(PathBuf),
    /// The new cluster would lack data, and `accept_loss` was not called. The text says what is lost.
    #[error("{0}")]
    LossNotAccepted(String),
    /// Another process is writing a backup to this file.
    #[error(
        "another backup is being written to {}: wait until it is finished, or choose another name",
        .0.display()
    )]
    BackupInUse(PathBuf),
    /// The servers did not provide their whole state for a backup.
    #[error("the backup failed: {0}")]
    BackupFailed(String),
    /// The backup was written, but some groups are missing in it. It has not replaced an earlier backup: if
    /// the name that was asked for was in use, `.incomplete` was appended to it. The text has a line for each
    /// group, with the reason.
    #[error("the backup {} is incomplete. Repair these groups, and take another one:{}", .0.display(), .1)]
    BackupIncomplete(PathBuf, String),
    /// The file is not a complete backup, for the reason in the text.
    #[error("{} cannot be restored: {}. Use another backup", .0.display(), .1)]
    BackupCorrupt(PathBuf, String),
    /// The directory does not contain the data of a member of a cluster.
    #[error(
        "{} is not the directory of a member of a cluster: use the directories that were given to \
         `Server::builder`, and only those of members",
        .0.display()
    )]
    NoMember(PathBuf),
    /// The identity of the server cannot be read.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// These two directories belong to different clusters.
    #[error(
        "{} and {} belong to different clusters: recover one cluster at a time",
        .0.display(), .1.display()
    )]
    OtherCluster(PathBuf, PathBuf),
    /// These two directories belong to this server, so one is a copy of the other.
    #[error(
        "{} and {} are both directories of {}, and one is a copy: use only the one with which the server ran \
         last",
        .0.display(), .1.display(), .2
    )]
    SameServer(PathBuf, PathBuf, NodeId),
    /// Two servers have committed different entries. That is only possible if a server has voted after it had
    /// lost entries without noticing, for example because its directory was replaced by an older copy.
    #[error(
        "{} and {} have committed different entries at index {index} of {group}, so no cluster can keep \
         both: leave out the directories with the history that you give up",
        one.display(), other.display()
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
        "cannot create a new cluster from these directories: {0}. If there is no other survivor, restore a \
         backup"
    )]
    MetadataLost(String),
    /// A server is running with this data.
    #[error("a server is running with the data in {}: stop it first", .0.display())]
    InUse(PathBuf),
    /// The data has changed since the inspection.
    #[error("the data in {} has changed since the inspection: inspect all directories again", .0.display())]
    Changed(PathBuf),
    /// The log of a surviving server cannot be read, or the new log cannot be created.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// An entry of a surviving server cannot be read, or the new log cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

quorate_consensus::debug_with_message! {
    RecoveryError: Io, NotEmpty, LossNotAccepted, BackupInUse, BackupFailed, BackupIncomplete, BackupCorrupt,
    NoMember, Server, OtherCluster, SameServer, Diverged, MetadataLost, InUse, Changed, Log, Storage
}

impl RecoveryError {
    /// Returns the conversion for the errors of an operation on `path`.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |cause| Self::Io { action, path: path.to_owned(), cause }
    }
}
