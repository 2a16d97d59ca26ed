//! The errors of opening, reading and writing a log.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    consensus::{NodeId, StorageError},
    group::GroupId,
    util::resource_errors::{is_corruption, is_exhausted, lacks_descriptor},
};

/// Why a log on disk could not be opened. Opening has changed nothing on disk, unless the error came from a
/// write.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process, or another [`DiskLog`](super::DiskLog) in this process, has opened the log.
    #[error("{} is in use: stop the other process, or use another directory for this node", .0.display())]
    InUse(PathBuf),
    /// The group is already open in this process.
    #[error("{0} is already open in this process: stop its other node first")]
    GroupInUse(GroupId),
    /// This replica of the group was removed from the log, or one with a greater id was.
    #[error(
        "{replica} was removed from {group} on this server, and its data was deleted: add the server to the \
         group again, which gives the replica a new id"
    )]
    GroupRemoved {
        /// The group.
        group: GroupId,
        /// The replica that was to be opened.
        replica: NodeId,
    },
    /// The log has another replica of the group. Usually the directory is another server's, or a copy of it.
    #[error(
        "this log contains {group} as {held}, and not as {replica}: start each server with its own directory"
    )]
    OtherReplica {
        /// The group.
        group: GroupId,
        /// The replica that the log holds.
        held: NodeId,
        /// The replica that was to be opened.
        replica: NodeId,
    },
    /// [`DiskOptions::segment_bytes`](super::DiskOptions::segment_bytes) is too small or too large.
    #[error("segment_bytes is {0}: it must be from 16 KiB to 32 GiB")]
    SegmentSize(u64),
    /// This file disappeared while the log was open.
    #[error(
        "{} was deleted, moved or replaced while the server was running, so a restart would not find what it \
         writes. If the data directory was moved, put it back. If it is lost, start the server with an empty \
         one, as a replacement of itself",
        .0.display()
    )]
    Gone(PathBuf),
    /// An operation on a file failed.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The file has a format that this version of the library does not know.
    #[error(
        "{} has format {found}, but this program only supports format {known}: use the version that wrote it",
        path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The version of the file's format.
        found: u32,
        /// The version that this program knows.
        known: u32,
    },
    /// The log is damaged: data that was durable is missing or has changed. The node must not start with the
    /// rest, because it may have lost votes or entries that it has acknowledged.
    ///
    /// A `Server` repairs damaged entries and snapshots. It gets this error only if the log does not
    /// know what the damaged place held, for example because a segment is missing.
    #[error(
        "{0}; check the disk. If the other nodes can do without this one, remove it from the cluster, and \
         add it again with an empty directory and a new id"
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
    /// Converts the error of a write to the log in `directory`.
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

    /// Returns whether this error of a read shows that the data are bad or gone, so that another copy would
    /// help. The segments have the version of this program, so a snapshot with another one is damaged too.
    pub fn is_corruption(&self) -> bool {
        if let Self::Io { cause, .. } = self {
            is_corruption(cause)
        } else {
            matches!(self, Self::Corrupt(_) | Self::Version { .. })
        }
    }

    /// Converts the error of a call that has changed nothing in the log. After a shortage, the result is
    /// [`StorageError::Full`], which tells the caller that it may try again.
    pub(super) fn into_retryable(self) -> StorageError {
        if self.is_exhausted() { StorageError::Full(self.into_io()) } else { self.into() }
    }

    /// Returns the cause if it is a lack of file descriptors. No [`io::ErrorKind`] stands for that, so
    /// callers would not recognize it inside another error.
    pub(super) fn descriptor_error(&self) -> Option<io::Error> {
        let Self::Io { cause, .. } = self else { return None };
        cause.raw_os_error().map(io::Error::from_raw_os_error).filter(lacks_descriptor)
    }

    /// Converts to an [`io::Error`] with a fitting kind.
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

/// A damaged place in a log: data that was durable is not what was written.
#[derive(Clone, PartialEq, Eq, serde::Serialize, thiserror::Error)]
#[error("{} is damaged at offset {offset}: {what}", path.display())]
pub struct Corruption {
    /// The file.
    pub path: PathBuf,
    /// The position in the file, in bytes.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}

quorate_consensus::debug_with_message!(Corruption);

impl Corruption {
    pub(super) fn new(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self { path: path.to_owned(), offset, what: what.into() }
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
