//! Lets a node continue after its state machine has failed.
//!
//! A node without a [`Supervisor`] stops at such a failure. With one, the applier **halts**: it passes over the committed
//! entries, and reports them to the driver as if it had applied them. So the node goes on replicating, voting and changing its
//! membership, and keeps no entries in memory. It makes no snapshots, so the log keeps the entries. When the supervisor
//! asks for it, the applier **reloads** the state machine: it loads the last snapshot or commit, and applies the log again.

use std::{io, sync::Arc};

use super::{
    Applier, Durability,
    checkpoint::{apply_and_commit, recover_checkpoint},
    wait_for_descriptor,
};
use crate::{
    consensus::{Entry, EntryKind, LogIndex, Snapshot, Storage, StorageError},
    runtime::{
        error::StopReason,
        request::outcome::{Outcome, UnknownReason},
        status::failure::Failure,
    },
    state_machine::{ApplyError, StateError, StateMachine},
};

/// The size of the entries that a reload reads from the log at once.
const REPLAY_BYTES: usize = 1 << 20;

/// Calls the state machine for the applier, and decides when it halts and when it is reloaded.
pub(crate) trait Supervisor<S: StateMachine>: Send {
    /// Calls [`apply_and_commit`] for a command, or passes over it. Returns `None` if there is no response yet. An error stops the node.
    fn apply(&mut self, machine: &mut S, entry: &Entry) -> Result<Option<S::Response>, ApplyError>;

    /// Returns why the applier is halted. The state machine may be half changed then. The applier calls only `query`,
    /// `epoch` and `restore`, and the first two must not look at the state.
    fn failure(&self) -> Option<&Arc<Failure>>;

    /// Called when the log up to `last` was applied or passed over. Returns whether to reload the state machine.
    fn on_entries(&mut self, machine: &mut S, last: LogIndex) -> bool;

    /// Called when the state machine was loaded or restored, and contains the log up to `last`. This may end a halt, or
    /// begin one.
    fn on_loaded(&mut self, machine: &mut S, last: LogIndex);

    /// Returns the node's log, and its snapshot if it has one.
    fn stored(&self) -> Result<(Box<dyn Storage>, Option<Snapshot>), StorageError>;

    /// Returns whether an entry or the snapshot in the node's log is damaged.
    fn has_damage(&self) -> bool;

    /// Makes the state machine what it was before the node loaded it at its start.
    fn begin_reload(&mut self, machine: &mut S) -> Result<(), StateError>;

    /// Ends a reload. `last` is the entry up to which it has applied the log. It is `None` if the log no longer has the
    /// entries, and the applier then stays halted.
    fn end_reload(&mut self, machine: &mut S, last: Option<LogIndex>);
}

impl<S: StateMachine> Applier<S> {
    /// Has `supervisor` handle the failures of the state machine, which was loaded with the log up to `loaded`.
    pub(crate) fn supervise(&mut self, supervisor: Option<Box<dyn Supervisor<S>>>, loaded: LogIndex) {
        self.supervisor = supervisor;
        self.on_loaded(loaded.max(self.contains.index));
    }

    /// Returns why the applier is halted, if it is.
    pub(crate) fn halt(&self) -> Option<&Arc<Failure>> {
        self.supervisor.as_ref()?.failure()
    }

    /// Applies an entry. The outcome is unknown if the applier has passed over it, because a reload may still apply it.
    pub(super) fn apply_entry(&mut self, entry: &Entry) -> Result<Outcome<S::Response>, StopReason> {
        debug_assert!(self.applying < Some(entry.id.index), "entries are applied in the order of the log");
        self.applying = Some(entry.id.index);
        let is_command = entry.kind() == EntryKind::Normal;
        let applied = match &mut self.supervisor {
            _ if !is_command => Ok(None),
            Some(supervisor) => supervisor.apply(&mut self.state_machine, entry),
            None => apply_and_commit(&mut self.state_machine, entry).map(Some),
        };
        let response = applied.map_err(|error| StopReason::not_applied(entry.id.index, error))?;
        if self.halt().is_none() {
            let is_committed = is_command && self.state_machine.needs_commit();
            self.durability = if is_committed { Durability::Committed } else { Durability::Applied };
            self.contains = entry.id;
            if is_committed {
                // A batch of such commits takes long, and must not be taken for a state machine that hangs.
                self.activity.on_applied(entry.id.index);
            }
        }
        let index = self.halt().map_or(0, |failure| failure.index);
        Ok(response.map_or(Outcome::Unknown(UnknownReason::StateMachineFailed { index }), Outcome::Applied))
    }

    /// Handles that the log up to `last` was applied or passed over.
    pub(super) fn end_entries(&mut self, last: LogIndex) -> Result<(), StopReason> {
        let machine = &mut self.state_machine;
        if self.supervisor.as_mut().is_some_and(|supervisor| supervisor.on_entries(machine, last)) {
            let reloaded = self.reload(last);
            if reloaded.is_err() && self.supervisor.as_ref().is_some_and(|supervisor| supervisor.has_damage())
            {
                let reason =
                    "its state cannot be loaded from damaged data; start this server again to repair it";
                return Err(StorageError::from(io::Error::new(io::ErrorKind::InvalidData, reason)).into());
            }
            reloaded?;
        }
        // This happens before anybody is answered.
        let applied = self.halt().map_or(last.0, |failure| failure.index.saturating_sub(1));
        self.activity.on_applied(LogIndex(applied));
        Ok(())
    }

    /// Tells the supervisor that the state was replaced with one that contains the log up to `last`.
    pub(super) fn on_loaded(&mut self, last: LogIndex) {
        self.supervisor.iter_mut().for_each(|supervisor| supervisor.on_loaded(&mut self.state_machine, last));
    }

    /// Loads the last snapshot or commit, and applies the log up to `last` again.
    fn reload(&mut self, last: LogIndex) -> Result<(), StopReason> {
        let mut reloaded = None;
        // A snapshot that was begun before the failure may compact the log meanwhile. Then begin again with that one.
        while reloaded.is_none()
            && let Some(supervisor) = &mut self.supervisor
        {
            let (log, snapshot) =
                wait_for_descriptor(|| supervisor.stored().map_err(into_io)).map_err(StorageError::Io)?;
            if snapshot.as_ref().is_some_and(|snapshot| snapshot.last.index > last) {
                // This snapshot is from another node, and a later job restores it.
                break;
            }
            supervisor.begin_reload(&mut self.state_machine)?;
            let mut loaded = LogIndex::ZERO;
            let contains = recover_checkpoint(&mut self.state_machine, &*log, snapshot, &mut loaded)?;
            (self.contains, self.durability) = (contains, Durability::Committed);
            self.on_loaded(loaded.max(self.contains.index));
            reloaded = self.replay(&*log, loaded, last)?.then_some(last);
        }
        let machine = &mut self.state_machine;
        self.supervisor.iter_mut().for_each(|supervisor| supervisor.end_reload(machine, reloaded));
        Ok(())
    }

    /// Applies the entries after `loaded` up to `last`, unless the applier halts before that. Returns `false` if the log no
    /// longer has them.
    fn replay(
        &mut self,
        log: &dyn Storage,
        mut loaded: LogIndex,
        last: LogIndex,
    ) -> Result<bool, StopReason> {
        while loaded < last && self.halt().is_none() {
            let entries = match log.entries(loaded.next(), last, REPLAY_BYTES) {
                Err(StorageError::Compacted(_)) => return Ok(false),
                entries => entries?,
            };
            for entry in &entries {
                let _no_client = self.apply_entry(entry)?;
            }
            self.applying = None;
            loaded = entries.last_id().map_or(last, |id| id.index);
        }
        Ok(true)
    }
}

/// Returns the error of the operating system in `error`, which shows whether it is only a shortage.
fn into_io(error: StorageError) -> io::Error {
    if let StorageError::Io(error) | StorageError::Full(error) = error {
        error
    } else {
        io::Error::other(error)
    }
}
