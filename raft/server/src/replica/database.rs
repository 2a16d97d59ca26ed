//! Opens a replica's state machine, and notices if an on-disk one has lost its database.
//!
//! A lost database is [repaired](crate::cluster::repair) like a corrupt snapshot. Its files stay untouched until a
//! peer's snapshot is durable in the log, because they may only be misplaced, or be the last copy.

use std::sync::atomic::Ordering;

use slog::{Logger, warn};

use super::ReplicaSlot;
use crate::{
    consensus::{LogIndex, Storage as _, StorageError},
    group::describe_group,
    log::{DiskReader, internals::ReaderRepair as _},
    node::{StartError, StateError, internals::checkpoint_index},
    state::{InitialState, StateDir, UserState},
};

/// The stored data of a replica that is about to start.
pub(super) struct StoredState<'a> {
    pub(super) slot: &'a ReplicaSlot,
    pub(super) dir: StateDir,
    /// `None` if the replica is new.
    pub(super) log: Option<DiskReader>,
    pub(super) logger: &'a Logger,
}

impl StoredState<'_> {
    /// Opens the state machine. The log must not be corrupt. If the database is lost, this fails and the log
    /// counts as corrupt.
    pub(super) fn open(&self, initial: Option<&InitialState>) -> Result<Box<dyn UserState>, StartError> {
        if !self.slot.state_type.is_on_disk && self.was_on_disk(initial)? {
            let group = describe_group(&self.slot.name);
            return Err(StateError::new(format!(
                "{group} has an on-disk state machine, with its database in {}, but the application started it \
                 with an in-memory one; run a build that starts it with `OnDisk`",
                self.dir.path.display()
            ))
            .into());
        }
        if self.slot.is_database_lost.load(Ordering::Relaxed) {
            // The log now has a peer's snapshot.
            self.dir.discard().map_err(StateError::new)?;
            self.slot.is_database_lost.store(false, Ordering::Relaxed);
        }
        // Check this first, because opening would create a new database in the place of the missing one.
        if self.slot.state_type.is_on_disk
            && self.log_needs_database()?
            && !self.dir.is_complete().map_err(StateError::new)?
        {
            return Err(self.lose("is missing"));
        }
        let mut user = self.slot.open.lock()(self.dir.clone()).map_err(StateError::new)?;
        if let Some(database) = user.database()
            && database.has_lost_records().map_err(StateError::new)?
        {
            return Err(self.lose("has no metadata"));
        }
        Ok(user)
    }

    /// Marks the log for repair, and returns the error with which the start ends.
    pub(super) fn lose(&self, problem: &str) -> StartError {
        let hint = match self.log_needs_database() {
            Ok(false) => {
                "the log can also rebuild it, if you move that directory (or a mount point's files) out of the \
                 data directory and restart"
            }
            Ok(true) | Err(_) => "is a volume not mounted?",
        };
        let reason = format!("the database in {} {problem} ({hint})", self.dir.path.display());
        if let Some(log) = &self.log {
            warn!(self.logger, "{reason}; its replica waits for a snapshot from a peer");
            self.slot.is_database_lost.store(true, Ordering::Relaxed);
            log.reject_snapshot(reason.clone());
        }
        StateError::new(reason).into()
    }

    /// Returns whether the replica's data belongs to an on-disk state machine.
    fn was_on_disk(&self, initial: Option<&InitialState>) -> Result<bool, StartError> {
        let was_created_on_disk = matches!(initial, Some(InitialState::OnDisk(_)));
        let has_database = was_created_on_disk && self.dir.is_complete().map_err(StateError::new)?;
        Ok(has_database || self.log_needs_database()?)
    }

    /// Returns whether the log has dropped commands because the database had synced them.
    fn log_needs_database(&self) -> Result<bool, StorageError> {
        let snapshot = self.log.as_ref().map(DiskReader::snapshot).transpose()?.flatten();
        let synced = snapshot.as_ref().map(checkpoint_index).transpose()?.flatten();
        Ok(synced > Some(LogIndex(0)))
    }
}
