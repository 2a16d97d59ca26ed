//! The data that the writer of a log, its readers and its background thread share.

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

/// The shared data of an open log.
pub(super) struct Shared {
    pub(super) files: Arc<dyn FileSystem>,
    pub(super) directory: PathBuf,
    /// The id of the log.
    pub(super) log: u64,
    pub(super) on_corruption: OnCorruption,
    /// Set after damage was recorded in a group.
    pub(super) may_be_corrupt: AtomicBool,
    pub(super) logger: Logger,
    pub(super) conditions: Conditions,
    /// The number of snapshots that were started. It gives each temporary file its own name.
    pub(super) snapshots_begun: AtomicU64,
    /// The first error of a write or a flush. After it, the log does not know which data is durable, and
    /// allows no more writes.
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
    /// Returns an error after a write or a flush has failed. Trying again would not be safe, because the
    /// kernel may drop the pages that it could not write, and report success the next time.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        match self.failure.get() {
            None => Ok(()),
            Some(failure) => {
                let message = format!(
                    "the log has failed before: {failure}; restart the node after the disk is repaired"
                );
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
            "the log has failed, so this server stops: {error}; check the disk, and then start the server again"
        );
        // If another thread has already set an error, keep that one.
        let _ = self.failure.set(error.to_string());
        error
    }

    /// Handles the error of a write. After a shortage, the same bytes can be written again, so the log
    /// remains usable. After any other error, the log has failed.
    pub(super) fn postpone_or_fail(&self, error: OpenError) -> StorageError {
        if error.is_exhausted() { error.into_retryable() } else { self.fail(error).into() }
    }

    /// Flushes the log's directory. If that fails, the log has failed, because a later flush could report
    /// success although the names are not durable.
    pub(super) fn sync_directory(&self) -> Result<(), OpenError> {
        let synced = self.files.sync_directory(&self.directory).context("flush directory", &self.directory);
        synced.map_err(|error| self.fail(error))
    }
}
