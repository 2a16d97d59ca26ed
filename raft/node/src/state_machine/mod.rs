//! The state machine, which the cluster replicates. The user of the library writes it.

use std::{
    error::Error,
    io::{
        Read, {self},
    },
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::consensus::{LogIndex, Term, WriteSnapshotFn};

/// A replicated state machine. Every node applies the same commands in the same order to its own copy.
///
/// It must be **deterministic**: the same commands in the same order must lead to the same state and the same
/// responses, on every node, and also when a node applies them again after a restart. So do not read clocks or files,
/// draw random numbers, or depend on the order in which a hash map iterates. If a command needs the time, its proposer
/// puts the time into the command.
///
/// The node calls one method at a time. That is never on the thread of the main loop, so a slow call delays no heartbeat. If a
/// method panics, this node stops, and other nodes in the process continue. If [`apply`](Self::apply) panics,
/// [`StopReason::CommandPanicked`](crate::StopReason::CommandPanicked) tells the index of the command. The
/// node would stop at the same command after every restart. To continue, start a new version of the state machine on
/// all nodes that applies this command without a panic, or ignores the command at that index.
///
/// To replicate your own type without encoding anything yourself, implement [`Replicated`](crate::Replicated) instead.
///
/// # A register
/// ```
/// use std::io::Read;
///
/// use bytes::Bytes;
/// use quorate_node::{RestoreError, StateMachine, consensus::{LogIndex, WriteSnapshotFn}};
///
/// #[derive(Default)]
/// struct Register(Bytes);
///
/// impl StateMachine for Register {
///     type Response = Bytes; // what stood there before
///     type Query = ();
///     type Answer = Bytes;
///
///     fn apply(&mut self, _index: LogIndex, command: &Bytes) -> Bytes {
///         std::mem::replace(&mut self.0, command.clone())
///     }
///     fn query(&self, (): ()) -> Bytes {
///         self.0.clone()
///     }
///     fn snapshot(&self) -> WriteSnapshotFn {
///         let value = self.0.clone();
///         Box::new(move |output| output.write_all(&value))
///     }
///     fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
///         let mut value = Vec::new();
///         snapshot.read_to_end(&mut value)?;
///         self.0 = value.into();
///         Ok(())
///     }
/// }
/// ```
pub trait StateMachine: Send + 'static {
    /// The result of a command, which its proposer receives.
    type Response: Send + 'static;
    /// A query, which reads the state and does not change it.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;

    /// Applies one command. Indexes come in ascending order, and each at most once. Some are missing, because Raft uses
    /// a few entries itself.
    ///
    /// An invalid command is committed like any other. Report the error in the response, and make sure that it is the
    /// same on every node.
    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response;

    /// Checks whether this version of the state machine knows `command`. The node calls this before it adds a command
    /// to the log, and refuses unknown commands
    /// ([`RefusalReason::UnknownCommand`](crate::RefusalReason::UnknownCommand)).
    ///
    /// By default, every command is accepted, and [`apply`](Self::apply) reports invalid ones in its response. A state
    /// machine that decodes its commands should refuse those that it cannot decode here. Then a client that is newer
    /// than the servers gets an error. Otherwise the command would be committed, and would stop the servers.
    ///
    /// Commands from clients in the node's own process are checked on the client's thread.
    ///
    /// # Errors
    /// Returns [`UnknownCommand`] if the state machine does not know the command.
    fn check(_command: &Bytes) -> Result<(), UnknownCommand>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Applies one command, or returns an error. Nodes call this method, and by default it calls
    /// [`apply`](Self::apply). Implement it if a committed command may be unknown, because a newer version of the
    /// program has proposed it.
    ///
    /// # Errors
    /// [`UnknownCommand`] [stops](crate::StopReason::UnknownCommand) this node, because its state would otherwise
    /// differ from the state of the others. A version of the program that knows the command continues with it.
    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Self::Response, UnknownCommand> {
        Ok(self.apply(index, command))
    }

    /// Answers a query from the current state. Before the node calls this, it makes sure that the state is as current
    /// as the client demands ([`Consistency`](crate::Consistency)).
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Begins a snapshot of the current state.
    ///
    /// This call must be fast, because no commands are applied while it runs. The returned
    /// closure writes the snapshot on another thread, while the state machine continues to apply commands.
    ///
    /// So keep a large state in a persistent map (crates `rpds`, `imbl`). A clone of such a map shares its memory with
    /// the original, and takes no time. An `Arc` around a map of the standard library does not help: the next
    /// [`apply`](Self::apply) would have to copy the whole map in `Arc::make_mut`.
    ///
    /// The node removes the log behind a snapshot if the closure succeeds. So it should fail if
    /// [`restore`](Self::restore) could not read its output.
    fn snapshot(&self) -> WriteSnapshotFn;

    /// Replaces the whole state with the one in the snapshot. It need not read the snapshot to its end.
    ///
    /// # Errors
    /// With a [`RestoreError`], the node stops, because its state may be incomplete.
    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError>;
}

/// The result of a commit of a state that is stored on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Commit<R> {
    /// The changes and the metadata were committed.
    Done,
    /// The database has refused the changes of the last command, for example because of a deferred foreign key. It has
    /// rolled them back together with the metadata. This value replaces the reply to that command, and the library
    /// commits again. Like applying a command, this must be deterministic.
    Rejected(R),
}

impl<R> Commit<R> {
    /// Converts the reply of a rejected command.
    pub fn map<T>(self, convert: impl FnOnce(R) -> T) -> Commit<T> {
        match self {
            Self::Done => Commit::Done,
            Self::Rejected(reply) => Commit::Rejected(convert(reply)),
        }
    }
}

/// The time at which a leader has added a command to the log, by that leader's monotonic clock.
///
/// The clocks of different leaders cannot be compared, so each term counts from 0. It begins no earlier than the last
/// command of the terms before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timestamp {
    /// The leader's term.
    pub term: Term,
    /// The milliseconds that this leader has counted, rounded down.
    pub elapsed_ms: u64,
}

impl Timestamp {
    /// Returns the milliseconds that have passed since `earlier`, which is the timestamp of an earlier command in the
    /// same log.
    pub fn ms_since(self, earlier: Self) -> u64 {
        if self.term == earlier.term {
            self.elapsed_ms.saturating_sub(earlier.elapsed_ms)
        } else {
            self.elapsed_ms
        }
    }
}

/// How much of their limits the sessions of a group use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionUsage {
    /// The number of open sessions.
    pub sessions: u64,
    /// The bytes that their stored responses count as.
    pub response_bytes: u64,
    /// How many sessions were ended and responses discarded to make room, since this node has loaded its state.
    pub evictions: u64,
}

/// The error for a command that this version of the state machine does not know: see [`StateMachine::check`].
#[derive(thiserror::Error)]
#[error("this version of the state machine does not know the command ({reason})")]
pub struct UnknownCommand {
    reason: Box<dyn Error + Send + Sync>,
}

quorate_consensus::debug_as_display!(UnknownCommand);

impl UnknownCommand {
    /// Creates the error. `reason` says why the command cannot be decoded.
    pub fn new(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { reason: reason.into() }
    }

    /// Returns why the command cannot be decoded.
    pub fn reason(&self) -> &(dyn Error + Send + Sync) {
        &*self.reason
    }
}

/// The error of a state on disk that could not read or write its data. The data of its last
/// commit is still there, and the log contains all later commands.
#[derive(thiserror::Error)]
#[error(
    "the state machine cannot read or write its data: check that its disk has room and works, then start the node again; \
     nothing that was acknowledged is lost ({reason})"
)]
pub struct StateError {
    reason: Box<dyn Error + Send + Sync>,
}

quorate_consensus::debug_as_display!(StateError);

impl StateError {
    /// Creates the error. `reason` says what has failed.
    pub fn new(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { reason: reason.into() }
    }
}

/// The error for a snapshot that the state machine could not restore.
#[derive(thiserror::Error)]
#[error("the snapshot cannot be restored: run a version that can read it ({reason})")]
pub struct RestoreError {
    reason: Box<dyn Error + Send + Sync>,
}

quorate_consensus::debug_as_display!(RestoreError);

impl RestoreError {
    /// Creates the error. `reason` says what is wrong with the snapshot.
    pub fn new(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { reason: reason.into() }
    }
}

impl From<io::Error> for RestoreError {
    fn from(error: io::Error) -> Self {
        Self::new(error)
    }
}
