//! Errors from opening, reading and writing a log.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    consensus::{NodeId, StorageError},
    group::GroupId,
    util::resource_errors::{is_corruption, is_exhausted, lacks_descriptor},
};

/// An error opening an on-disk log. Nothing on disk was modified, unless the error came from a write.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process, or another [`DiskLog`](super::DiskLog) in this process, has opened the log.
    #[error("{} is already in use; stop the other process first", .0.display())]
    InUse(PathBuf),
    /// The group is already open in this process.
    #[error("group {0} is already open in this process; stop the node that is using it first")]
    GroupInUse(GroupId),
    /// This replica, or one with a higher ID, was removed from the log.
    #[error(
        "replica {replica} of group {group} was removed from this server and its data deleted; add the \
         server to the group again to create a replica with a new ID"
    )]
    GroupRemoved {
        /// The group being opened.
        group: GroupId,
        /// The requested replica.
        replica: NodeId,
    },
    /// The log holds a different replica of the group. Usually the directory belongs to, or was copied from,
    /// another server.
    #[error(
        "this log holds replica {held} of group {group}, not {replica}; start each server with its own \
         directory"
    )]
    OtherReplica {
        /// The group being opened.
        group: GroupId,
        /// The replica that the log holds.
        held: NodeId,
        /// The requested replica.
        replica: NodeId,
    },
    /// [`DiskOptions::segment_bytes`](super::DiskOptions::segment_bytes) is too small or too large.
    #[error("segment_bytes must be between 16 KiB and 32 GiB, but is {0}")]
    SegmentSize(u64),
    /// A file disappeared while the log was open. If the data directory was moved, move it back. If the
    /// directory is lost, start the server with an empty one, `join` and `take_over`.
    #[error(
        "{} was deleted, moved or replaced while in use, so further writes would be lost on restart",
        .0.display()
    )]
    Gone(PathBuf),
    /// A file operation failed.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },
    /// The file's format is not supported by this version of the library.
    #[error(
        "{} has format version {found}, but only version {known} is supported; use the release that wrote it",
        path.display()
    )]
    Version {
        /// The path of the file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The supported format version.
        known: u32,
    },
    /// The log is corrupt: durable data is missing or has changed. The node must not start with the remaining
    /// data, because it may have lost votes or acknowledged entries.
    ///
    /// A `Server` repairs corrupt entries and snapshots. It gets this error only if the log cannot tell what
    /// was lost, for example because a segment is missing.
    #[error(
        "{0}; if the other nodes can operate without this one, remove it from the cluster and re-add it \
         with a new ID and an empty directory on a healthy disk"
    )]
    Corrupt(Corruption),
}

quorate_consensus::debug_with_message! {
    OpenError: InUse, GroupInUse, GroupRemoved, OtherReplica, SegmentSize, Gone, Io, Version, Corrupt
}

impl From<Corruption> for OpenError {
    fn from(error: Corruption) -> Self {
        Self::Corrupt(error)
    }
}

impl OpenError {
    /// Wraps an error from writing to the log in `directory`.
    pub(super) fn from_storage(directory: &Path, error: StorageError) -> Self {
        let cause = if let StorageError::Full(cause) | StorageError::Io(cause) = error {
            cause
        } else {
            io::Error::other(error)
        };
        Self::Io { action: "write to the log in", path: directory.to_owned(), cause }
    }

    /// Returns whether the cause is a lack of disk space, file descriptors or memory, so that a later attempt
    /// may succeed.
    pub(super) fn is_exhausted(&self) -> bool {
        matches!(self, Self::Io { cause, .. } if is_exhausted(cause))
    }

    /// Returns whether this read error means that the data is corrupt or missing, so that another copy would
    /// help. A snapshot with an unsupported format version counts as corrupt, because the segments of the
    /// same log have the supported version.
    pub fn is_corruption(&self) -> bool {
        if let Self::Io { cause, .. } = self {
            is_corruption(cause)
        } else {
            matches!(self, Self::Corrupt(_) | Self::Version { .. })
        }
    }

    /// Converts an error from a call that left the log unchanged. Resource exhaustion becomes
    /// [`StorageError::Full`], which tells the caller that it may retry.
    pub(super) fn into_retryable(self) -> StorageError {
        if self.is_exhausted() { StorageError::Full(self.into_io()) } else { self.into() }
    }

    /// Returns the raw OS error if it is file descriptor exhaustion. That has no [`io::ErrorKind`], so
    /// callers would not recognize it once wrapped.
    pub(super) fn descriptor_error(&self) -> Option<io::Error> {
        let Self::Io { cause, .. } = self else { return None };
        cause.raw_os_error().map(io::Error::from_raw_os_error).filter(lacks_descriptor)
    }

    /// Converts to an [`io::Error`] of the appropriate kind.
    pub(super) fn into_io(self) -> io::Error {
        if let Some(error) = self.descriptor_error() {
            return error;
        }
        let kind = match &self {
            Self::Io { cause, .. } => cause.kind(),
            Self::Gone(_) => io::ErrorKind::NotFound,
            Self::Corrupt(_) | Self::Version { .. } => io::ErrorKind::InvalidData,
            Self::InUse(_) | Self::GroupInUse(_) => io::ErrorKind::WouldBlock,
            Self::SegmentSize(_) | Self::GroupRemoved { .. } | Self::OtherReplica { .. } => {
                io::ErrorKind::InvalidInput
            }
        };
        io::Error::new(kind, self)
    }
}

/// A location in a log where durable data differs from what was written.
#[derive(Clone, PartialEq, Eq, serde::Serialize, thiserror::Error)]
#[error("{} is corrupt at offset {offset}: {reason}", path.display())]
pub struct Corruption {
    /// The corrupt file.
    pub path: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// A description of the corruption.
    pub reason: String,
}

quorate_consensus::debug_with_message!(Corruption);

impl Corruption {
    pub(super) fn new(path: &Path, offset: u64, reason: impl Into<String>) -> Self {
        Self { path: path.to_owned(), offset, reason: reason.into() }
    }
}

impl From<Corruption> for io::Error {
    fn from(corruption: Corruption) -> Self {
        Self::new(io::ErrorKind::InvalidData, corruption)
    }
}

/// Adds the operation and the file to an [`io::Error`].
pub(super) trait IoContext<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, OpenError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, OpenError> {
        self.map_err(|cause| OpenError::Io { action, path: path.to_owned(), cause })
    }
}

impl From<OpenError> for StorageError {
    fn from(error: OpenError) -> Self {
        Self::Io(error.into_io())
    }
}
