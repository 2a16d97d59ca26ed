//! Applies the payload of a session command: an application's command, or one of the library's, which begin an epoch,
//! a version or a digest.

use std::sync::Arc;

use slog::info;

use crate::{
    consensus::{EntryId, LogIndex},
    group::GroupId,
    health::Conditions,
    node::{Method, UnknownCommand},
    replica::{
        Event, Versions, digests::DigestTracker, failure::ApplyGuard, feed::Recorder, state_type::StateType,
    },
    sessions::{Reply, SystemCommand, SystemState},
    state::{DatabaseError, InitialState, UserState},
};

/// The state that the payloads of session commands operate on.
pub(crate) struct GroupState {
    pub(crate) group: GroupId,
    pub(crate) user: Box<dyn UserState>,
    pub(crate) state_type: &'static StateType,
    pub(crate) system: SystemState,
    /// The state before the first entry, if one is recorded.
    pub(crate) initial: Option<InitialState>,
    pub(crate) guard: ApplyGuard,
    pub(crate) feed: Recorder,
    pub(crate) conditions: Conditions,
    pub(crate) versions: Arc<Versions>,
    pub(crate) digest: DigestTracker,
    /// The last log index when the replica started. Entries up to this index are being replayed.
    pub(crate) last_at_start: LogIndex,
    /// The last fully applied entry.
    pub(crate) applied: EntryId,
    /// Lets the slot detect that the state machine still exists. Must be dropped last.
    pub(crate) _alive: Arc<()>,
}

impl GroupState {
    /// Applies the payload of a session command.
    pub(super) fn apply(&mut self, index: LogIndex, command: &[u8]) -> Result<Reply, DatabaseError> {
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
            Some(SystemCommand::Digest) => self.digest.on_entry(index <= self.last_at_start),
        }
        self.notify_and_migrate(index)?;
        Ok(Reply::Epoch(self.system.epoch))
    }

    /// Logs that the entry or snapshot at `index` activates `version`, unless the replica is replaying it after a
    /// restart.
    pub(super) fn log_version_switch(&self, index: LogIndex, version: u32) {
        let active = self.system.version;
        if version > active && index > self.last_at_start {
            info!(
                self.conditions.logger(),
                "switched from state machine version {active} to {version}; older builds can no longer run this group"
            );
        }
    }

    /// Notifies the application's state machine of a new epoch, and migrates it to the active version.
    pub(super) fn notify_and_migrate(&mut self, index: LogIndex) -> Result<(), DatabaseError> {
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
            self.digest.is_changed = true;
            self.versions.activate(self.group, system.version);
        }
        Ok(())
    }

    /// Replaces an in-memory state with the recorded initial state, or checks a new database against it.
    pub(super) fn load_initial(&mut self) -> Result<(), DatabaseError> {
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

    pub(super) fn on_loaded(&mut self) {
        self.versions.activate(self.group, self.system.version);
        self.digest.on_loaded();
        // An on-disk state machine does not persist the epoch, so set it after each load.
        if self.user.database().is_some() {
            self.user.begin_epoch(self.system.epoch);
        }
    }
}
