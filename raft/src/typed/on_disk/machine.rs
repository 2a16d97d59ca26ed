//! Passes the calls of a replica to a state on disk, and manages its directory.

use std::{
    any::{Any, type_name},
    io::{self, Read},
    sync::Arc,
    time::Duration,
};

use super::{DatabaseError, OnDisk, OnDiskStateMachine, journal::Journal, snapshot::read_format};
use crate::{
    consensus::SnapshotWriter,
    sessions::Reply,
    state_machine::{Commit, RestoreError, UnknownCommand},
    typed::{
        encoding::decode_command,
        place::Place,
        state::{Database, UserState, encode_reply},
        verify::write_and_verify,
    },
};

/// The error of all calls after the state could not be opened again.
const NOT_OPEN: &str = "the state could not be opened again";

/// An [`OnDiskStateMachine`] with its directory.
pub(super) struct OnDiskAdapter<D> {
    open: OnDisk<D>,
    place: Place,
    /// `None` after the state could not be opened again. The node has stopped then.
    state: Option<D>,
    journal: Journal,
    /// Whether the state was created again and not synced since then.
    is_unfinished: bool,
    /// Whether the open transaction contains one command and nothing else, so that its commit may be rejected.
    may_reject: bool,
}

impl<D: OnDiskStateMachine> OnDiskAdapter<D> {
    pub(super) fn open(open: OnDisk<D>, place: Place) -> Result<Self, DatabaseError> {
        place.enter()?;
        let state = Some(open.open(&place.path)?);
        Ok(Self { open, place, state, journal: Journal::default(), is_unfinished: false, may_reject: false })
    }

    fn state(&mut self) -> Result<&mut D, DatabaseError> {
        Ok(self.state.as_mut().ok_or(NOT_OPEN)?)
    }

    /// Deletes the state, and replaces it with the one that `create` makes in the empty directory.
    fn replace(
        &mut self,
        create: impl FnOnce(&OnDisk<D>, &Place) -> Result<D, DatabaseError>,
    ) -> Result<(), DatabaseError> {
        // Drop the state first, so that it closes its files.
        (self.state, self.is_unfinished) = (None, true);
        self.place.empty()?;
        let state = self.state.insert(create(&self.open, &self.place)?);
        self.journal = Journal::replacing(state)?;
        Ok(())
    }
}

impl<D: OnDiskStateMachine> Database for OnDiskAdapter<D> {
    fn commits_each(&self) -> bool {
        !D::BATCH_COMMITS
    }

    fn replaces_records(&self) -> bool {
        self.journal.begins_again()
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, DatabaseError> {
        let (journal, records) = Journal::read(self.state()?)?;
        self.journal = journal;
        if records.is_empty() {
            // The directory may contain a part of a snapshot that was not restored completely.
            self.replace(|open, place| open.open(&place.path))?;
        }
        Ok(records)
    }

    fn commit(&mut self, record: &[u8]) -> Result<Commit<Reply>, DatabaseError> {
        let may_reject = std::mem::take(&mut self.may_reject);
        match self.journal.commit(self.state.as_mut().ok_or(NOT_OPEN)?, record)? {
            Commit::Rejected(_) if !may_reject => Err(
                "`commit` may return `Rejected` only right after `apply`, and only without `BATCH_COMMITS`"
                    .into(),
            ),
            commit @ (Commit::Done | Commit::Rejected(_)) => Ok(commit.map(encode_reply)),
        }
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.state()?.sync()?;
        self.place.sync()?;
        if std::mem::take(&mut self.is_unfinished) {
            self.place.finish()?;
        }
        Ok(())
    }
}

impl<D: OnDiskStateMachine> UserState for OnDiskAdapter<D> {
    fn apply(&mut self, command: &[u8]) -> Result<Reply, DatabaseError> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        self.may_reject = !D::BATCH_COMMITS;
        self.state()?.apply(command).map(encode_reply)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.state()?.advance_time(passed)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state.as_ref()?.next_deadline()
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.state.iter_mut().for_each(|state| state.set_epoch(epoch));
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        self.state()?.begin_version(version)
    }

    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError> {
        Ok(Box::new(self.state.as_ref().ok_or(NOT_OPEN)?.view()?))
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self)
    }

    fn snapshot(&self, is_backup: bool) -> SnapshotWriter {
        let snapshot = self.state.as_ref().map_or_else(|| Err(NOT_OPEN.into()), D::snapshot);
        let snapshot = snapshot.map_err(|error| error.to_string());
        let write: SnapshotWriter = Box::new(move |output| {
            snapshot.as_ref().map_err(|reason| io::Error::other(reason.clone()))?.write(output)
        });
        if !is_backup || !D::VERIFY_BACKUPS {
            return write;
        }
        let (open, place) = (self.open.clone(), self.place.clone());
        Box::new(move |output| {
            let directory = place.temporary_directory()?;
            let (open, files, path) = (open.clone(), Arc::clone(&directory.files), directory.path.clone());
            let restore = move |input: &mut dyn Read| {
                open.restore(read_format(input)?, &*files, &path, input).map(drop)
            };
            write_and_verify(output, &write, restore)?.map_err(|error| {
                io::Error::other(format!(
                    "the copy of the state, a {}, cannot be restored: {error}",
                    type_name::<D>()
                ))
            })
        })
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), RestoreError> {
        // Keep the old state if the snapshot belongs to a state in memory.
        let format = read_format(input).map_err(RestoreError::new)?;
        self.replace(|open, place| open.restore(format, &*place.states.files, &place.path, input))
            .map_err(RestoreError::new)
    }
}
