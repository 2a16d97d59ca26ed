//! The state machine that contains a state on disk, and manages its directory.

use std::{
    any::type_name,
    io::{self, Read},
    time::Duration,
};

use bytes::Bytes;

use super::{DatabaseError, OnDisk, OnDiskStateMachine, journal::Journal, snapshot::Format};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    runtime::call,
    state_machine::{
        ApplyError, Commit, RestoreError, StateError, StateMachine, UnknownCommand, response_of,
    },
    typed::{
        encoding::{EncodingError, decode_command, decode_new_command},
        place::Place,
        state::MachineOf,
        state_machine::{Query, Stored},
        verify::write_and_verify,
    },
};

/// The error of all calls after the state could not be opened again.
const NOT_OPEN: &str = "the state could not be opened again";

/// The state machine around a [`OnDiskStateMachine`] state.
pub struct DurableMachine<D> {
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

impl<D: OnDiskStateMachine> DurableMachine<D> {
    fn state(&mut self) -> Result<&mut D, StateError> {
        self.state.as_mut().ok_or_else(|| StateError::new(NOT_OPEN))
    }

    /// Returns the state itself, for tests.
    pub fn database(&self) -> Option<&D> {
        self.state.as_ref()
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

impl<D: OnDiskStateMachine> MachineOf<OnDisk<D>> for DurableMachine<D> {
    const IS_ON_DISK: bool = true;

    fn begin(open: OnDisk<D>, place: Place) -> Result<Self, StateError> {
        place.enter().map_err(StateError::new)?;
        let state = (open.open)(place.path()).map_err(StateError::new)?;
        Ok(Self {
            open,
            place,
            state: Some(state),
            journal: Journal::default(),
            is_unfinished: false,
            may_reject: false,
        })
    }

    fn view(&self) -> Result<D::View, DatabaseError> {
        self.state.as_ref().ok_or(NOT_OPEN)?.view()
    }

    fn borrow_view(&self) -> Option<&D::View> {
        None
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.state.iter_mut().for_each(|state| state.set_epoch(epoch));
    }

    fn begin_version(&mut self, version: u32) -> Result<(), StateError> {
        self.state()?.begin_version(version).map_err(StateError::new)
    }

    fn reset(&mut self, open: OnDisk<D>) -> Result<(), StateError> {
        // Drop the state first, so that it closes its files.
        self.state = None;
        *self = Self::begin(open, self.place.clone())?;
        Ok(())
    }

    fn encode_view(_view: &D::View, _max_bytes: usize) -> Result<Bytes, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }

    fn decode_view(_bytes: &[u8]) -> Result<D::View, EncodingError> {
        Err(EncodingError::StaysOnDisk)
    }
}

impl<D: OnDiskStateMachine> StateMachine for DurableMachine<D> {
    type Response = Stored<D::Reply>;
    type Query = Query<D::View>;
    /// The closure of the query passes on its result itself.
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        response_of(self.try_apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        decode_new_command::<D::Command>(command).map(drop).map_err(UnknownCommand::new)
    }

    fn try_apply(&mut self, _index: LogIndex, command: &Bytes) -> Result<Self::Response, ApplyError> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        self.may_reject = !D::BATCH_COMMITS;
        Ok(Stored(self.state()?.apply(command).map_err(StateError::new)?))
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.state()?.advance_time(passed).map_err(StateError::new)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state.as_ref()?.next_deadline()
    }

    fn query(&self, query: Query<D::View>) {
        if let Ok(view) = self.view() {
            call(query.0, &view);
        }
    }

    fn is_durable(&self) -> bool {
        true
    }

    fn needs_commit(&self) -> bool {
        !D::BATCH_COMMITS
    }

    fn replaces_metadata(&self) -> bool {
        self.journal.begins_again()
    }

    fn commit(&mut self, metadata: &[u8]) -> Result<Commit<Self::Response>, StateError> {
        let may_reject = std::mem::take(&mut self.may_reject);
        let state = self.state.as_mut().ok_or_else(|| StateError::new(NOT_OPEN))?;
        match self.journal.commit(state, metadata).map_err(StateError::new)? {
            Commit::Rejected(_) if !may_reject => Err(StateError::unexpected_rejection()),
            commit @ (Commit::Done | Commit::Rejected(_)) => Ok(commit.map(Stored)),
        }
    }

    fn sync(&mut self) -> Result<(), StateError> {
        self.state()?.sync().map_err(StateError::new)?;
        self.place.sync().map_err(StateError::new)?;
        if std::mem::take(&mut self.is_unfinished) {
            self.place.finish().map_err(StateError::new)
        } else {
            Ok(())
        }
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, StateError> {
        let (journal, records) = Journal::read(self.state()?).map_err(StateError::new)?;
        self.journal = journal;
        if records.is_empty() {
            // The directory may contain a part of a snapshot that was not restored completely.
            self.replace(|open, place| (open.open)(place.path())).map_err(StateError::new)?;
        }
        Ok(records)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let snapshot = self.state.as_ref().map_or_else(|| Err(NOT_OPEN.into()), D::snapshot);
        let snapshot = snapshot.map_err(|error| error.to_string());
        Box::new(move |output| {
            snapshot.as_ref().map_err(|reason| io::Error::other(reason.clone()))?.write(output)
        })
    }

    fn export(&self) -> SnapshotWriter {
        let write = self.snapshot();
        if !D::VERIFY_BACKUPS {
            return write;
        }
        let (open, place) = (self.open.clone(), self.place.clone());
        Box::new(move |output| {
            let directory = place.temporary_directory()?;
            let (open, files, path) = (open.clone(), place.files(), directory.path().to_owned());
            let restore = move |input: &mut dyn Read| {
                Format::read(input)?.restore(&open, &*files, &path, input).map(drop)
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
        let format = Format::read(input).map_err(RestoreError::new)?;
        self.replace(|open, place| format.restore(open, &*place.files(), place.path(), input))
            .map_err(RestoreError::new)
    }
}
