//! State shared by a log's writer, readers and background thread.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
};

use slog::{Logger, error};

use super::{
    error::{IoContext, OpenError},
    options::OnCorruption,
};
use crate::{consensus::StorageError, env::FileSystem, health::Conditions};

/// The shared state of an open log.
pub(super) struct Shared {
    pub(super) files: Arc<dyn FileSystem>,
    pub(super) directory: PathBuf,
    /// The log's ID.
    pub(super) log: u64,
    pub(super) on_corruption: OnCorruption,
    /// Set when corruption is recorded for any group.
    pub(super) may_be_corrupt: AtomicBool,
    pub(super) logger: Logger,
    pub(super) conditions: Conditions,
    /// The number of snapshots started, used to generate unique temporary file names.
    pub(super) snapshots_begun: AtomicU64,
    /// The first write or fsync error. Once it is set, the log cannot tell which data is durable and rejects
    /// all writes.
    failure: OnceLock<String>,
}

impl Shared {
    pub(super) fn new(
        files: Arc<dyn FileSystem>,
        directory: PathBuf,
        log: u64,
        on_corruption: OnCorruption,
        conditions: Conditions,
    ) -> Arc<Self> {
        let snapshots_begun = AtomicU64::new(0);
        let failure = OnceLock::new();
        Arc::new(Self {
            files,
            directory,
            log,
            on_corruption,
            may_be_corrupt: AtomicBool::new(true),
            logger: conditions.logger().clone(),
            conditions,
            snapshots_begun,
            failure,
        })
    }

    /// Checks that the log can still be written.
    ///
    /// # Errors
    /// Fails if an earlier write or fsync failed. Retrying would be unsafe, because the kernel may drop the
    /// pages it could not write and report success the next time.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        match self.failure.get() {
            None => Ok(()),
            Some(failure) => {
                let message = format!("the log is unusable after an earlier error: {failure}");
                Err(io::Error::other(message).into())
            }
        }
    }

    /// Returns whether the log has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Marks the log as failed, and stops all further writes.
    pub(super) fn fail(&self, error: OpenError) -> OpenError {
        error!(
            self.logger,
            "stopping because the log failed: {error}; check the disk and data directory before restarting"
        );
        // If another thread has already set an error, keep that one.
        let _ = self.failure.set(error.to_string());
        error
    }

    /// Handles a write error. After resource exhaustion the write can be retried, so the log remains usable.
    /// Any other error fails the log.
    pub(super) fn postpone_or_fail(&self, error: OpenError) -> StorageError {
        if error.is_exhausted() { error.into_retryable() } else { self.fail(error).into() }
    }

    /// Fsyncs the log directory. An error fails the log, because a later fsync could report success even
    /// though the directory entries are not durable.
    pub(super) fn sync_directory(&self) -> Result<(), OpenError> {
        let synced = self.files.sync_directory(&self.directory).context("fsync directory", &self.directory);
        synced.map_err(|error| self.fail(error))
    }
}
