//! The state machine that every group runs. It wraps a [`UserState`], and takes each command through three steps:
//!
//! 1. The [`SessionTable`] checks the session. A duplicate gets its recorded reply, and a command whose predecessor is
//!    missing is rejected.
//! 2. [`GroupState`] applies the command, inside a guard that [halts](super::failure) the replica if it fails.
//! 3. The session table records the reply.
//!
//! For an on-disk state machine, a [`Journal`] also stores the session table in the application's database.

mod group_state;
mod journal;

use std::{
    io::{self, BufRead as _, BufReader, Read},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, LazyLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use slog::Logger;

pub(super) use self::group_state::GroupState;
use self::journal::Journal;
use super::{
    feed::{Event, Subscriber},
    watchers::Watchers,
};
use crate::{
    consensus::{Entry, EntryId, EntryKind, LogIndex, WriteSnapshotFn},
    env::sync::Mutex,
    group::GroupId,
    node::{
        Extension, Failure, Method, Options, StartError, StateMachine, SyncFn, UnknownCommand,
        internals::{EncodingBudget, LogClock, Report, Setup, Timestamp},
    },
    sessions::{
        FormatError, SessionCommand, SessionRejection, SessionResponse, SessionTable, SessionUsage,
        SnapshotHeader, SystemCommand, stamp,
    },
    state::{DatabaseError, InitialState, UserState},
    util::oneshot,
};

/// Fallback deadline for when a state machine's `time_until_deadline` panics.
const UNKNOWN_DEADLINE: Duration = Duration::from_secs(1);

/// A query that reads the application's state and can register for its changes.
pub(crate) struct ReplicaQuery(pub(super) Box<QueryFn>);

type QueryFn = dyn FnOnce(&dyn UserState, &ReplicaMachine) + Send;

pub(crate) struct ReplicaMachine {
    pub(super) sessions: SessionTable,
    /// Session usage as of the last batch, shared with other threads.
    pub(super) session_usage: Arc<Mutex<SessionUsage>>,
    state: GroupState,
    /// `None` for an in-memory state machine.
    journal: Option<Box<Journal>>,
    watchers: Watchers,
}

impl ReplicaMachine {
    pub(super) fn new(mut state: GroupState) -> Self {
        state.digest.on_loaded();
        let journal = state.user.database().map(|_| Box::default());
        Self {
            sessions: SessionTable::new(),
            session_usage: Arc::default(),
            state,
            journal,
            watchers: Watchers::default(),
        }
    }

    /// Registers a reader for the next change.
    pub(super) fn watch(&self, watcher: oneshot::Sender<Duration>) {
        self.watchers.add(watcher);
    }

    /// Makes a subscriber's feed start at the current state.
    pub(super) fn subscribe(&self, subscriber: &Weak<Subscriber>) {
        if let Some(subscriber) = subscriber.upgrade() {
            self.state.feed.subscribe(&subscriber, self.state.applied.index);
        }
    }

    /// Runs `apply` for entry `id`, and halts the replica if the application's state machine fails.
    fn guarded<T>(
        &mut self,
        id: EntryId,
        data: &Bytes,
        apply: impl FnOnce(&mut Self) -> Result<T, DatabaseError>,
    ) -> Result<T, DatabaseError> {
        self.state.guard.begin_entry(id.index);
        if let Some(journal) = &mut self.journal {
            journal.is_uncommitted = true;
        }
        let failed = match catch_unwind(AssertUnwindSafe(|| apply(self))) {
            Ok(Ok(response)) => {
                self.state.applied = id;
                self.state.guard.end_entry();
                return Ok(response);
            }
            Ok(Err(error)) => Ok(error),
            Err(payload) => Err(payload),
        };
        self.state.feed.discard();
        if self.state.guard.halt(self.journal.is_some(), &failed, || (self.state.state_type.show)(data)) {
            return Err("the replica has halted".into());
        }
        // Either the library itself failed or the application is too old. An operator cannot resolve that by
        // skipping the entry.
        Err(failed.unwrap_or_else(|payload| resume_unwind(payload)))
    }

    fn apply_command(&mut self, id: EntryId, bytes: &Bytes) -> Result<SessionResponse, DatabaseError> {
        let index = id.index;
        let (command, timestamp) = match SessionCommand::decode_with_timestamp(bytes) {
            Ok(decoded) => decoded,
            // Servers on a newer release apply this command, so ignoring it would make this replica diverge.
            Err(error @ FormatError::UnknownFormat(_)) => return Err(UnknownCommand::new(error).into()),
            Err(FormatError::Corrupt) => {
                return Ok(SessionResponse::Rejected(SessionRejection::NotUnderstood));
            }
        };
        self.advance_time(index, timestamp)?;
        let Self { sessions, state, journal, .. } = self;
        if let Some(journal) = journal {
            journal.begin_command(state, sessions, index, &command, timestamp)?;
        }

        // Check the session, apply the command if it is new and in order, and record its reply.
        let mut response = sessions.apply(index, &command, |payload| state.apply(index, payload))?;
        state.applied = id;

        if let Some(journal) = journal {
            journal.end_command(state, sessions, bytes, &command, &mut response)?;
        }
        state.digest.begin_if_due(index, &*state.user, state.state_type);
        Ok(response)
    }

    /// Advances the sessions and the application's state machine to the timestamp of the entry at `index`.
    fn advance_time(&mut self, index: LogIndex, timestamp: Timestamp) -> Result<(), DatabaseError> {
        self.state.digest.is_changed = true;
        self.state.notify_and_migrate(index)?;
        let passed = Duration::from_millis(self.sessions.advance_time(timestamp));
        if !passed.is_zero() {
            self.state.guard.call(Method::AdvanceTime, || self.state.user.advance_time(passed))?;
            self.state.feed.record(|| Event::TimeAdvanced { index, passed });
        }
        Ok(())
    }

    /// Loads the initial state at the group's first entry. If the group starts at a version above 1, also
    /// migrates it, so that no read sees version 1.
    fn begin_group(&mut self, first: EntryId) -> Result<(), DatabaseError> {
        let is_new = first.index == LogIndex(1);
        if is_new {
            self.state.load_initial()?;
        }
        let must_migrate = self.state.system.migrated < self.state.system.version;
        if must_migrate {
            self.state.notify_and_migrate(first.index)?;
        }
        if is_new || must_migrate {
            // Record the first entry as applied. A recovered log starts with a snapshot of the initial state
            // at this entry, and that snapshot must not overwrite the migration's record.
            self.state.applied = first;
            self.commit()?;
        }
        if is_new {
            // A crash before the first sync discards a database, and the next build might create a different one.
            self.sync()?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), DatabaseError> {
        let Some(journal) = &mut self.journal else { return Ok(()) };
        journal.commit(&mut self.state, &self.sessions).map(drop)
    }

    /// Commits the entries that were not committed individually.
    fn commit_rest(&mut self) -> Result<(), DatabaseError> {
        if self.failure().is_none() && self.journal.as_ref().is_some_and(|journal| journal.is_uncommitted) {
            let committed = self.guarded(self.state.applied, &Bytes::new(), Self::commit);
            // If the commit halted the replica, do not return the error. That would stop the node, but a
            // halted replica must keep running.
            if self.failure().is_none() {
                return committed;
            }
        }
        Ok(())
    }

    /// Returns a function that writes the sessions and the library's own state, followed by the application's.
    fn with_header(&self, write_state: WriteSnapshotFn) -> WriteSnapshotFn {
        let header = SnapshotHeader { system: self.state.system, sessions: self.sessions.contents() };
        Box::new(move |output| -> io::Result<()> {
            header.write(output)?;
            write_state(output)
        })
    }
}

impl StateMachine for ReplicaMachine {
    type Reply = SessionResponse;
    type Query = ReplicaQuery;
    type Answer = ();

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<SessionResponse, DatabaseError> {
        self.guarded(id, command, |machine| machine.apply_command(id, command))
    }

    fn query(&self, query: ReplicaQuery) {
        if self.failure().is_none() {
            (query.0)(&*self.state.user, self);
        }
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        self.with_header(self.state.user.snapshot())
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut snapshot = BufReader::new(snapshot);
        let SnapshotHeader { system, sessions } = SnapshotHeader::read(&mut snapshot)?;
        // Check the version before decoding the state, because an older application may not know its type.
        self.state.versions.require(self.state.group, system.version)?;
        if snapshot.fill_buf()?.is_empty() {
            self.state.load_initial()?;
        } else {
            self.state.user.restore(&mut snapshot)?;
        }
        self.state.log_version_switch(last.index, system.version);
        self.sessions.restore(sessions);
        self.state.system = system;
        self.state.applied = last;
        if let Some(journal) = &mut self.journal {
            journal.on_restored();
        }
        self.state.on_loaded();
        self.state.guard.on_restored(last.index);
        self.state.feed.record(|| Event::Gap);
        self.watchers.notify();
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), DatabaseError> {
        self.state.guard.end_batch();
        // Reads of an on-disk state machine see only committed data, so commit before responding to any
        // client.
        self.commit_rest()?;
        self.state.guard.report_applied();
        self.state.digest.end_batch();
        self.state.feed.publish();
        self.watchers.notify();
        Ok(())
    }

    fn recover(&mut self) -> Result<Option<EntryId>, DatabaseError> {
        if let (None, Some(InitialState::InMemory(bytes))) = (&self.journal, &self.state.initial) {
            // Keep local reads from seeing the argument of `start` while the first entry is outstanding. An error
            // matters only if that entry is applied: a snapshot may replace a state that can no longer be decoded.
            let _loaded = self.state.user.restore(&mut &bytes[..]);
        }
        let Some(journal) = &mut self.journal else { return Ok(None) };
        journal.replay(&mut self.state, &mut self.sessions)?;
        self.state.versions.require(self.state.group, self.state.system.version)?;
        self.state.on_loaded();
        Ok(Some(self.state.applied))
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.commit_rest()?;
        if self.failure().is_none()
            && let (Some(journal), Some(database)) = (&mut self.journal, self.state.user.database())
            && journal.is_unsynced
        {
            journal.is_unsynced = false;
            database.sync()?;
        }
        Ok(())
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        self.commit_rest()?;
        let is_due = self.failure().is_none() && self.journal.as_ref().is_some_and(|it| it.is_unsynced);
        match self.state.user.database() {
            Some(database) if is_due => database.begin_sync(),
            _ => Ok(None),
        }
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        Some(self)
    }
}

impl Extension for ReplicaMachine {
    fn setup(&mut self, _options: &Options, logger: &Logger) -> Result<Setup, StartError> {
        static DIGEST: LazyLock<Bytes> = LazyLock::new(|| SystemCommand::Digest.encode_plain());
        self.state.user.setup(logger);
        // The metadata group has neither sessions nor deadlines.
        let clock = (self.state.group != GroupId::METADATA).then(|| {
            let stamp = |command, time, _epoch| stamp(command, time);
            LogClock::new(stamp, || SessionCommand::AdvanceTime.encode(), |command| *command != *DIGEST)
        });
        let checks = Some(self.state.state_type.checks);
        Ok(Setup { checks, client_of: Some(SessionCommand::client_of), clock, ..Setup::default() })
    }

    fn intercept(&mut self, entry: &Entry) -> Result<bool, DatabaseError> {
        if entry.kind() == EntryKind::Normal {
            return Ok(false);
        }
        self.guarded(entry.id, entry.data(), |machine| machine.begin_group(entry.id))?;
        Ok(true)
    }

    fn export(&self, budget: &EncodingBudget) -> Option<WriteSnapshotFn> {
        Some(self.with_header(self.state.user.export(budget)))
    }

    fn failure(&self) -> Option<&Arc<Failure>> {
        self.state.guard.failure()
    }

    fn report(&self) -> Report {
        *self.session_usage.lock() = self.sessions.usage();
        // A panic is harmless here: this method cannot corrupt the state, and only determines when to check
        // again.
        let time_until_deadline = || {
            catch_unwind(AssertUnwindSafe(|| self.state.user.time_until_deadline()))
                .unwrap_or(Some(UNKNOWN_DEADLINE))
        };
        Report {
            epoch: self.state.system.epoch,
            time_until_deadline: self.failure().is_none().then(time_until_deadline).flatten(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
