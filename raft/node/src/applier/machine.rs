//! What the runtime needs from a state machine.
//!
//! There are two kinds: the [`StateMachine`] of a bare node, and the replica on a server. Only the replica may store its state
//! itself, measure time, or **halt**.
//!
//! A state machine that is halted passes over the committed entries, and the driver counts them as applied. So the node goes on
//! replicating, voting and changing its membership, and keeps no entries in memory. It makes no snapshots, so the log keeps the
//! entries for the next start.

use std::{io::Read, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    consensus::{Entry, EntryId, EntryKind, WriteSnapshotFn},
    driver::log_time::LogClock,
    error::StopReason,
    state_machine::{RestoreError, SessionUsage, StateError, StateMachine, UnknownCommand},
    status::failure::Failure,
};

/// Returns whether a state machine knows a command: see [`StateMachine::check`].
pub type Check = fn(&Bytes) -> Result<(), UnknownCommand>;

/// A state machine as the applier calls it. An error stops the node.
pub trait Machine: Send + 'static {
    /// The result of a command.
    type Response: Send + 'static;
    /// A request that only reads the state.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;

    /// Returns the function that checks a command before it is proposed.
    fn check(&self) -> Check;

    /// Applies an entry of any kind. Only a command has a response, and only if the state machine is not halted after it.
    fn apply(&mut self, entry: &Entry) -> Result<Option<Self::Response>, StopReason>;

    /// Answers a query from the current state.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// See [`StateMachine::snapshot`]. A backup may be the only copy that is left when it is needed, so it may be verified in
    /// ways that are too expensive for every snapshot.
    fn snapshot(&self, is_backup: bool) -> WriteSnapshotFn;

    /// Replaces the state with one that contains the log up to `last`. This ends a halt.
    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), RestoreError>;

    /// Called after each batch of entries, before their responses are sent.
    fn end_batch(&mut self) -> Result<(), StateError> {
        Ok(())
    }

    /// Returns whether the state machine stores its state itself.
    fn is_durable(&self) -> bool {
        false
    }

    /// Loads the state that the state machine has stored itself, and returns the last entry in it.
    fn recover(&mut self) -> Result<EntryId, StateError> {
        Ok(EntryId::ZERO)
    }

    /// Makes that state durable, with all entries that were applied.
    fn sync(&mut self) -> Result<(), StateError> {
        Ok(())
    }

    /// Returns the clock with which the node stamps commands, if the state machine measures time.
    fn log_clock(&self) -> Option<LogClock> {
        None
    }

    /// Returns why the state machine is halted, if it is.
    fn failure(&self) -> Option<&Arc<Failure>> {
        None
    }

    /// Returns what the node shows of the state, and when it needs a timestamp.
    fn status(&self) -> MachineStatus {
        MachineStatus::default()
    }
}

/// What the driver learns about a state machine after each batch.
#[derive(Clone, Copy, Default)]
pub struct MachineStatus {
    /// The [epoch](crate::leadership::FencingToken::epoch) of fencing tokens.
    pub epoch: u64,
    /// See [`Replicated::next_deadline`](crate::Replicated::next_deadline).
    pub next_deadline: Option<Duration>,
    /// What its sessions store, if it has any.
    pub session_usage: Option<SessionUsage>,
}

impl<S: StateMachine> Machine for S {
    type Response = S::Response;
    type Query = S::Query;
    type Answer = S::Answer;

    fn check(&self) -> Check {
        <S as StateMachine>::check
    }

    fn apply(&mut self, entry: &Entry) -> Result<Option<S::Response>, StopReason> {
        let (index, is_command) = (entry.id.index, entry.kind() == EntryKind::Normal);
        let response = is_command.then(|| self.try_apply(index, entry.data())).transpose();
        response.map_err(|error| StopReason::UnknownCommand { index, error: Arc::new(error) })
    }

    fn query(&self, query: S::Query) -> S::Answer {
        StateMachine::query(self, query)
    }

    fn snapshot(&self, _is_backup: bool) -> WriteSnapshotFn {
        StateMachine::snapshot(self)
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        StateMachine::restore(self, snapshot)
    }
}
