//! What a `Server` and [`Typed`](crate::typed::Typed) need beyond a [`StateMachine`](super::StateMachine):
//! they measure the log's time, and a server's replica may **halt**. Other programs do not need this module.
//!
//! A node whose state machine is halted passes over the committed entries, and counts them as applied. So it
//! goes on replicating, voting and changing its membership. It makes no snapshots, so the log keeps the
//! entries for the next start.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

pub use crate::log_time::{LogClock, Timestamp};
use crate::{
    BoxError, Failure, Options, StartError, UnknownCommand,
    consensus::{Entry, WriteSnapshotFn},
};

/// Returns whether a state machine knows a command: see [`StateMachine::check`](super::StateMachine::check).
pub type Check = fn(&Bytes) -> Result<(), UnknownCommand>;

/// The [extension](super::StateMachine::extension) of a state machine.
pub trait Extension {
    /// Called once, when the node starts.
    ///
    /// # Errors
    /// With an error, the node does not start.
    fn setup(&self, options: &Options) -> Result<Setup, StartError>;

    /// Gets each entry first, of whatever kind. Returns whether it has applied the entry, without a response.
    /// If so, a state on disk stores its id like that of a command.
    ///
    /// # Errors
    /// As for [`StateMachine::apply`](super::StateMachine::apply).
    fn intercept(&mut self, entry: &Entry) -> Result<bool, BoxError>;

    /// Called at the start, and after each batch.
    fn report(&self) -> Report;

    /// Returns why the state machine is halted, if it is. The error with which it halts does not stop the
    /// node. A restore ends the halt.
    fn failure(&self) -> Option<&Arc<Failure>> {
        None
    }

    /// Begins an export, if that is verified more thoroughly than a snapshot.
    fn export(&self) -> Option<WriteSnapshotFn> {
        None
    }
}

/// How the node treats commands before they are in the log.
#[derive(Default)]
pub struct Setup {
    /// Replaces [`StateMachine::check`](super::StateMachine::check), if the type does not determine that.
    pub check: Option<Check>,
    /// The clock with which a leader stamps commands, if the state machine measures time.
    pub clock: Option<LogClock>,
}

/// What the node learns about the state after each batch.
#[derive(Clone, Copy, Default, Debug)]
pub struct Report {
    /// The [epoch](crate::leadership::FencingToken::epoch) of fencing tokens.
    pub epoch: u64,
    /// See [`Replicated::time_until_deadline`](crate::Replicated::time_until_deadline).
    pub time_until_deadline: Option<Duration>,
}
