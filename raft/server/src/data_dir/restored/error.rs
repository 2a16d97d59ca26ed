//! Errors from import, backup, restore and recovery.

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

/// An error from taking, reading or restoring a backup, from importing data, or from recovering a cluster.
/// The message suggests a remedy.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// A file or directory cannot be read or written.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },
    /// The directory for the new cluster is not empty.
    #[error("{} is not empty; specify an empty or nonexistent directory", .0.display())]
    NotEmpty(PathBuf),
    /// The new cluster would lose data, and `accept_loss` was not called. The string describes the loss.
    #[error("{0}")]
    LossNotAccepted(String),
    /// The state of a group cannot be [imported](crate::Import).
    #[error("cannot import the state of group {group}: {reason}")]
    ImportFailed {
        /// The name of the group.
        group: String,
        /// The error from opening, encoding or writing the state.
        reason: String,
    },
    /// Another process is writing a backup to this file.
    #[error(
        "another backup is being written to {}; wait for it to finish",
        .0.display()
    )]
    BackupInUse(PathBuf),
    /// The servers did not provide their complete state for a backup.
    #[error("the backup failed: {0}")]
    BackupFailed(String),
    /// The backup was written, but some groups are missing from it. It never overwrites an earlier backup: if
    /// the requested name was taken, `.incomplete` was appended. The string has one line per missing group,
    /// with the reason.
    #[error("the backup {} is incomplete; repair these groups and take a new backup:{}", .0.display(), .1)]
    BackupIncomplete(PathBuf, String),
    /// The file is not a complete backup. The string gives the reason.
    #[error("{} cannot be restored: {}; use another backup", .0.display(), .1)]
    BackupCorrupt(PathBuf, String),
    /// The directory does not contain a cluster member's data.
    #[error(
        "{} is not the data directory of a cluster member; use the directory that a member passed to \
         `Server::builder`",
        .0.display()
    )]
    NoMember(PathBuf),
    /// The server's identity cannot be read, or an imported group has an invalid name.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// These two directories belong to different clusters.
    #[error(
        "{} and {} belong to different clusters; recover one cluster at a time",
        .0.display(), .1.display()
    )]
    OtherCluster(PathBuf, PathBuf),
    /// The two directories belong to the same server, so one is a copy of the other.
    #[error(
        "{} and {} both belong to {}, so one is a copy; use only the directory that the server last ran \
         with",
        .0.display(), .1.display(), .2
    )]
    SameServer(PathBuf, PathBuf, NodeId),
    /// Two servers committed different entries at the same index. This is possible only if a server voted
    /// after silently losing entries, for example because its directory was replaced by an older copy.
    #[error(
        "{} and {} have committed different entries at index {index} of {group}, and both may have been \
         acknowledged; recover each history separately, and compare the results",
        one.display(), other.display()
    )]
    Diverged {
        /// The group whose logs diverge.
        group: GroupId,
        /// An index at which the logs differ.
        index: u64,
        /// The first directory.
        one: PathBuf,
        /// A directory with a different entry at `index`.
        other: PathBuf,
    },
    /// The metadata cannot be recovered, and a cluster cannot run without it.
    #[error(
        "cannot create a new cluster from these directories: {0}; if no other server survived, restore a \
         backup"
    )]
    MetadataLost(String),
    /// The directory is in use by a running server.
    #[error("a server is running with the data in {}; stop it first", .0.display())]
    InUse(PathBuf),
    /// The directory's data changed after it was inspected.
    #[error("the data in {} has changed since the inspection; inspect all directories again", .0.display())]
    Changed(PathBuf),
    /// The log of a surviving server cannot be read, or the new log cannot be created.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// An entry of a surviving server cannot be read, or the new log cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

quorate_consensus::debug_with_message! {
    RecoveryError: Io, NotEmpty, LossNotAccepted, ImportFailed, BackupInUse, BackupFailed, BackupIncomplete, BackupCorrupt,
    NoMember, Server, OtherCluster, SameServer, Diverged, MetadataLost, InUse, Changed, Log, Storage
}

impl RecoveryError {
    /// Returns a closure that converts I/O errors from `action` on `path`.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |cause| Self::Io { action, path: path.to_owned(), cause }
    }
}
