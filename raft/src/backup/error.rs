//! The errors of taking and restoring a backup.

use std::{io, path::PathBuf};

use crate::data_dir::RestoredClusterError;

/// Why a backup cannot be taken, read or restored. Each message says what to do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error("cannot use the backup {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another process is writing a backup to this file.
    #[error("another backup is being written to {}: wait until it is finished, or choose another name", .0.display())]
    InUse(PathBuf),
    /// The file is not a complete backup.
    #[error("{} cannot be restored: {reason}. Use another backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The servers did not provide their whole state.
    #[error("the backup failed: {0}")]
    NotTaken(String),
    /// The backup was written, but some groups are missing in it. It has not replaced an earlier backup.
    #[error("the backup {} is incomplete. Repair these groups, and take another one:{missing}", path.display())]
    Incomplete {
        /// The file. If the name that was asked for was in use, `.incomplete` was appended to it.
        path: PathBuf,
        /// A line for each group, with the reason.
        missing: String,
    },
    /// The backup lacks groups, and their loss was not [accepted](super::Backup::accept_loss). The text has a line for each.
    #[error(
        "nothing was restored, because the backup lacks groups. Use another backup, or accept that they begin empty:{0}"
    )]
    Loss(String),
    /// The directory for the restored cluster cannot be created.
    #[error(transparent)]
    RestoredCluster(#[from] RestoredClusterError),
}

quorate_consensus::debug_as_display!(BackupError);

/// Why the next member of a backup could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Damaged(&'static str),
}

impl ReadError {
    pub(super) const CHANGED: Self = Self::Damaged("a part of it does not match its checksum");

    pub(super) fn of(self, path: PathBuf) -> BackupError {
        match self {
            Self::Io(source) => BackupError::File { path, source },
            Self::Damaged(reason) => BackupError::Damaged { path, reason: reason.to_owned() },
        }
    }
}
