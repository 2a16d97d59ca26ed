//! The state machine that every group runs. It wraps a [`UserState`] with sessions, the epoch and the
//! version.
//!
//! # On-disk state machines
//! Each database commit includes a [`Record`] with the library's data, so that it is persisted atomically
//! with the application's. The session table can be many megabytes, so most records hold only the commands
//! since the previous commit (without payloads) and their replies. After a restart, these are replayed onto
//! the last complete table by the same code that first applied them.

use std::{
    io::{self, BufRead as _, BufReader, Read},
    mem,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, LazyLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slog::{Logger, info};

use super::{
    digests::Digests,
    failure::ApplyGuard,
    feed::{Event, Recorder, Subscriber},
    state_type::StateType,
    versions::Versions,
    watchers::Watchers,
};
use crate::{
    consensus::{Entry, EntryId, EntryKind, LogIndex, Term, WriteSnapshotFn},
    env::sync::Mutex,
    group::GroupId,
    health::Conditions,
    node::{
        Failure, Method, Options, StartError, StateMachine, SyncFn, UnknownCommand,
        internals::{Extension, LogClock, Report, Setup, Timestamp},
    },
    sessions::{
        FormatError, Reply, SessionCommand, SessionRejection, SessionResponse, SessionTable, SessionUsage,
        SnapshotHeader, StoredSessions, SystemCommand, SystemState, stamp,
    },
    state::{Commit, DatabaseError, InitialState, UserState},
    util::{codec, oneshot},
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
    /// The last fully applied entry.
    applied: EntryId,
    /// `None` for an in-memory state machine.
    journal: Option<Box<Journal>>,
    watchers: Watchers,
}

/// The state that the payloads of session commands operate on.
pub(super) struct GroupState {
    pub(super) group: GroupId,
    pub(super) user: Box<dyn UserState>,
    pub(super) state_type: StateType,
    pub(super) system: SystemState,
    /// The state before the first entry, if one is recorded.
    pub(super) initial: Option<InitialState>,
    pub(super) guard: ApplyGuard,
    pub(super) feed: Recorder,
    pub(super) conditions: Conditions,
    pub(super) versions: Arc<Versions>,
    pub(super) digests: Arc<Digests>,
    /// Whether this batch may have changed the application's state since its last digest.
    pub(super) is_changed: bool,
    /// The last log index when the replica started. No digests are computed for entries up to this index,
    /// because peers have long since discarded theirs.
    pub(super) last_at_start: LogIndex,
    /// Whether the current entry asks for a digest.
    pub(super) is_digest_due: bool,
    /// Lets the slot detect that the state machine still exists. Must be dropped last.
    pub(super) _alive: Arc<()>,
}

/// Tracks an on-disk state machine's uncommitted and unsynced changes.
#[derive(Default)]
struct Journal {
    /// Commands since the last commit, or `None` if the session table they were applied to has not been
    /// committed.
    commands: Option<Vec<JournalEntry>>,
    is_uncommitted: bool,
    /// Whether the uncommitted changes include earlier commands of the batch.
    has_open_batch: bool,
    /// Whether there may have been commits since the last blocking sync.
    is_unsynced: bool,
}

impl Journal {
    fn push(&mut self, command: JournalEntry) {
        if let Some(commands) = &mut self.commands {
            commands.push(command);
        }
    }

    fn replace_last_reply(&mut self, reply: Reply) {
        if let Some(commands) = &mut self.commands
            && let Some((_, _, last_reply)) = commands.last_mut()
        {
            *last_reply = Some(reply);
        }
    }
}

/// The index of a command, its bytes without the payload, and its reply.
type JournalEntry = (LogIndex, Bytes, Option<Reply>);

/// The library's data, stored with each database commit.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Record {
    applied: (Term, LogIndex),
    system: SystemState,
    /// The complete session table. If `None`, `commands` holds the changes since the previous record.
    sessions: Option<StoredSessions>,
    commands: Vec<JournalEntry>,
}

impl ReplicaMachine {
    pub(super) fn new(mut state: GroupState) -> Self {
        state.digests.on_loaded(state.group);
        let journal = state.user.database().map(|_| Box::default());
        Self {
            sessions: SessionTable::new(),
            session_usage: Arc::default(),
            state,
            applied: EntryId::ZERO,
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
            self.state.feed.subscribe(&subscriber, self.applied.index);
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
                self.applied = id;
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
        let has_own_commit = self.needs_own_commit(&command);
        if has_own_commit && command.payload().is_some() {
            self.commit_earlier_changes(index, timestamp)?;
        }
        let mut response =
            self.sessions.apply(index, &command, |payload| self.state.apply(index, payload))?;
        self.record_command(index, bytes, &command, &response);
        self.applied = id;
        // Also commit before a digest, because a digest reads a view, which shows only committed changes.
        if (has_own_commit || self.state.is_digest_due)
            && let Commit::Rejected(reply) = self.commit()?
        {
            self.commit_rejection(&command, &reply)?;
            self.state.feed.replace_reply(index, &reply);
            response = SessionResponse::Applied(reply);
        }
        if self.state.is_digest_due {
            self.state.begin_digest(index);
        }
        Ok(response)
    }

    /// Advances the sessions and the application's state machine to the timestamp of the entry at `index`.
    fn advance_time(&mut self, index: LogIndex, timestamp: Timestamp) -> Result<(), DatabaseError> {
        self.state.is_changed = true;
        self.state.notify_and_migrate(index)?;
        let passed = Duration::from_millis(self.sessions.advance_time(timestamp));
        if !passed.is_zero() {
            self.state.guard.call(Method::AdvanceTime, || self.state.user.advance_time(passed))?;
            self.state.feed.record(|| Event::TimeAdvanced { index, passed });
        }
        Ok(())
    }

    /// Returns whether `command` gets a database transaction of its own.
    fn needs_own_commit(&mut self, command: &SessionCommand) -> bool {
        let Some(database) = self.state.user.database() else { return false };
        database.needs_own_commit(command.payload().map(Bytes::as_ref))
            || self.state.guard.is_retrying_batch()
    }

    /// Commits earlier commands and the timestamp of the entry at `index`, so that rolling back its command
    /// cannot undo them. If the entry is reapplied after a crash, time does not advance again.
    fn commit_earlier_changes(&mut self, index: LogIndex, timestamp: Timestamp) -> Result<(), DatabaseError> {
        let Some(journal) = &mut self.journal else { return Ok(()) };
        if journal.has_open_batch || self.state.guard.has_called() {
            journal.push((index, stamp(SessionCommand::AdvanceTime.encode(), timestamp), None));
            let _done = self.commit()?;
        }
        Ok(())
    }

    /// Adds an applied command to the next commit's record. `bytes` is its encoding.
    fn record_command(
        &mut self,
        index: LogIndex,
        bytes: &Bytes,
        command: &SessionCommand,
        response: &SessionResponse,
    ) {
        let Some(journal) = &mut self.journal else { return };
        let header = bytes.slice(..bytes.len() - command.payload().map_or(0, Bytes::len));
        let reply = if let SessionResponse::Applied(reply) = response { Some(reply.clone()) } else { None };
        journal.has_open_batch = true;
        journal.push((index, header, reply));
    }

    /// Commits the index and the new reply of a command that the database has rolled back.
    fn commit_rejection(&mut self, command: &SessionCommand, reply: &Reply) -> Result<(), DatabaseError> {
        self.sessions.replace_response(command, reply.clone());
        if let Some(journal) = &mut self.journal {
            journal.replace_last_reply(reply.clone());
        }
        self.commit().map(drop)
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
            self.applied = first;
            let _done = self.commit()?;
        }
        if is_new {
            // A crash before the first sync discards a database, and the next build might create a different one.
            self.sync()?;
        }
        Ok(())
    }

    /// Commits an on-disk state machine. Only a command with a transaction of its own can be rejected.
    fn commit(&mut self) -> Result<Commit<Reply>, DatabaseError> {
        let (Some(journal), Some(database)) = (&mut self.journal, self.state.user.database()) else {
            return Ok(Commit::Done);
        };
        let commands = if database.replaces_records() { None } else { journal.commands.clone() };
        let record = Record {
            applied: (self.applied.term, self.applied.index),
            system: self.state.system,
            sessions: commands.is_none().then(|| self.sessions.contents()),
            commands: commands.unwrap_or_default(),
        };
        let commit = self.state.guard.commit(|| database.commit(&codec::encode(&record)))?;
        if commit == Commit::Done {
            **journal = Journal { commands: Some(Vec::new()), is_unsynced: true, ..Journal::default() };
        }
        Ok(commit)
    }

    /// Commits the entries that were not committed individually.
    fn commit_rest(&mut self) -> Result<(), DatabaseError> {
        if self.failure().is_none() && self.journal.as_ref().is_some_and(|journal| journal.is_uncommitted) {
            let committed = self.guarded(self.applied, &Bytes::new(), Self::commit);
            // If the commit halted the replica, do not return the error. That would stop the node, but a
            // halted replica must keep running.
            if self.failure().is_none() {
                return committed.map(drop);
            }
        }
        Ok(())
    }

    fn copy(&self, is_backup: bool) -> WriteSnapshotFn {
        let header = SnapshotHeader { system: self.state.system, sessions: self.sessions.contents() };
        let write_state = self.state.user.snapshot(is_backup);
        Box::new(move |output| -> io::Result<()> {
            header.write(output)?;
            write_state(output)
        })
    }

    /// Restores the library's state from the records of earlier commits.
    fn replay(&mut self) -> Result<(), DatabaseError> {
        let Some(database) = self.state.user.database() else { return Ok(()) };
        let records = database.recover()?;
        for record in &records {
            let Record { applied: (term, index), system, sessions, commands } = codec::decode(record)?;
            self.applied = EntryId { term, index };
            self.state.system = system;
            if let Some(sessions) = sessions {
                self.sessions.restore(sessions);
            }
            for (index, head, reply) in commands {
                let (command, timestamp) = SessionCommand::decode_with_timestamp(&head)?;
                self.sessions.advance_time(timestamp);
                let _response = self
                    .sessions
                    .apply(index, &command, |_| reply.ok_or("a commit record is missing a reply"))?;
            }
        }
        // The previous process may have exited between a commit and its fsync.
        let is_unsynced = !records.is_empty();
        self.journal = Some(Box::new(Journal {
            commands: is_unsynced.then(Vec::new),
            is_unsynced,
            ..Journal::default()
        }));
        self.state.versions.require(self.state.group, self.state.system.version)?;
        self.state.on_loaded();
        Ok(())
    }
}

impl GroupState {
    /// Applies the payload of a session command.
    fn apply(&mut self, index: LogIndex, command: &[u8]) -> Result<Reply, DatabaseError> {
        match SystemCommand::decode(command)? {
            None if self.guard.is_skipped(index)? => return Ok(Reply::Skipped),
            None => {
                let reply = self.guard.call(Method::Apply, || self.user.apply(command))?;
                self.feed.record(|| Event::Applied { index, command: command.into(), reply: reply.clone() });
                return Ok(reply);
            }
            Some(SystemCommand::Skipped) => return Ok(Reply::Skipped),
            Some(SystemCommand::BeginEpoch(at_least)) => {
                self.system.epoch = self.system.epoch.saturating_add(1).max(at_least);
                self.system.is_epoch_notified = false;
            }
            Some(SystemCommand::BeginVersion(version)) => {
                self.versions.require(self.group, version).map_err(UnknownCommand::new)?;
                self.log_version_switch(index, version);
                self.system.version = self.system.version.max(version);
            }
            Some(SystemCommand::Digest) => {
                self.is_digest_due = index > self.last_at_start;
                self.is_changed = !self.is_digest_due;
            }
        }
        self.notify_and_migrate(index)?;
        Ok(Reply::Epoch(self.system.epoch))
    }

    /// Logs that the entry or snapshot at `index` activates `version`, unless the replica is replaying it after a
    /// restart.
    fn log_version_switch(&self, index: LogIndex, version: u32) {
        let active = self.system.version;
        if version > active && index > self.last_at_start {
            info!(
                self.conditions.logger(),
                "switched from state machine version {active} to {version}; older builds can no longer run this group"
            );
        }
    }

    /// Notifies the application's state machine of a new epoch, and migrates it to the active version.
    fn notify_and_migrate(&mut self, index: LogIndex) -> Result<(), DatabaseError> {
        let Self { user, system, guard, feed, .. } = self;
        if !system.is_epoch_notified {
            system.is_epoch_notified = true;
            guard.call(Method::BeginEpoch, || {
                user.begin_epoch(system.epoch);
                Ok(())
            })?;
            feed.record(|| Event::EpochBegan { index, epoch: system.epoch });
        }
        while system.migrated < system.version {
            guard.call(Method::BeginVersion, || user.begin_version(system.migrated + 1))?;
            system.migrated += 1;
            feed.record(|| Event::VersionBegan { index, version: system.migrated });
            self.is_changed = true;
            self.versions.activate(self.group, system.version);
        }
        Ok(())
    }

    /// Replaces an in-memory state with the recorded initial state, or checks a new database against it.
    fn load_initial(&mut self) -> Result<(), DatabaseError> {
        match self.initial.clone() {
            Some(InitialState::InMemory(bytes)) => self.load_initial_value(&bytes),
            Some(recorded @ InitialState::OnDisk(_)) => self.check_new_database(&recorded),
            // The initial metadata follows from the initial members.
            None if self.group == GroupId::METADATA => Ok(()),
            None => {
                Err("the group has neither data nor an initial state; pass a small state to `start`".into())
            }
        }
    }

    fn load_initial_value(&mut self, mut bytes: &[u8]) -> Result<(), DatabaseError> {
        let restored = self.user.restore(&mut bytes);
        restored.map_err(|error| format!("cannot load the group's initial state: {error}").into())
    }

    fn check_new_database(&mut self, recorded: &InitialState) -> Result<(), DatabaseError> {
        if self.user.database().is_none() {
            return Err("the group was created with an on-disk state machine; start it with that one".into());
        }
        let digest = (self.state_type.digest)(&*self.user.view()?)?;
        if recorded.matches_on_disk(&InitialState::on_disk(digest.as_ref())) {
            return Ok(());
        }
        Err("the new database differs from the group's initial state; run a build whose `open` creates the \
             same data as when the group was created"
            .into())
    }

    fn begin_digest(&mut self, index: LogIndex) {
        self.is_digest_due = false;
        self.digests.begin(self.group, index, &*self.user, self.state_type);
    }

    fn on_loaded(&mut self) {
        self.versions.activate(self.group, self.system.version);
        self.digests.on_loaded(self.group);
        // An on-disk state machine does not persist the epoch, so set it after each load.
        if self.user.database().is_some() {
            self.user.begin_epoch(self.system.epoch);
        }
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
        self.copy(false)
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
        self.applied = last;
        if let Some(journal) = &mut self.journal {
            journal.commands = None;
            journal.is_uncommitted = true;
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
        if mem::take(&mut self.state.is_changed) {
            self.state.digests.on_changed(self.state.group);
        }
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
        self.replay()?;
        Ok(self.journal.is_some().then_some(self.applied))
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.commit_rest()?;
        if self.failure().is_none()
            && let (Some(journal), Some(database)) = (&mut self.journal, self.state.user.database())
            && mem::take(&mut journal.is_unsynced)
        {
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

    fn export(&self) -> Option<WriteSnapshotFn> {
        Some(self.copy(true))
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
