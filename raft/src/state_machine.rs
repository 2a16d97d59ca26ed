//! The state machine, which the cluster replicates. The user of the library writes it.

use std::{
    error::Error,
    io::{self, Read},
    panic::panic_any,
    time::Duration,
};

use bytes::Bytes;

use crate::consensus::{LogIndex, SnapshotWriter, Term};

/// A replicated state machine. Every node applies the same commands in the same order to its own copy.
///
/// It must be **deterministic**: the same commands in the same order must lead to the same state and the same
/// responses, on every node, and also when a node applies them again after a restart. So do not read clocks or files,
/// draw random numbers, or depend on the order in which a hash map iterates. If a command needs the time, its proposer
/// puts the time into the command.
///
/// The node calls one method at a time. That is never on the thread of the main loop, so a slow call delays no heartbeat. If a
/// method panics, this node stops, and other nodes in the process continue. If [`apply`](Self::apply) panics,
/// [`StopReason::CommandPanicked`](crate::runtime::StopReason::CommandPanicked) tells the index of the command. The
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
/// use quorate::{LogIndex, RestoreError, SnapshotWriter, StateMachine};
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
///     fn snapshot(&self) -> SnapshotWriter {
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
    /// ([`RefusalReason::UnknownCommand`](crate::runtime::RefusalReason::UnknownCommand)).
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
    /// An [`ApplyError`] stops this node, because its state would otherwise differ from the state of the others. If the
    /// reason is an [unknown command](crate::runtime::StopReason::UnknownCommand), start a version of the program that
    /// knows the command. It continues with that command.
    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Self::Response, ApplyError> {
        Ok(self.apply(index, command))
    }

    /// Tells the state machine that `passed` has gone by since the last call. It is called between two commands, and
    /// only by a state machine around this one that measures time, as that of a [`Server`](crate::Server) does. By
    /// default, it does nothing.
    ///
    /// # Errors
    /// A [`StateError`] stops this node.
    fn advance_time(&mut self, _passed: Duration) -> Result<(), StateError> {
        Ok(())
    }

    /// Returns the time until something happens in the state without a command: see
    /// [`Replicated::next_deadline`](crate::Replicated::next_deadline). It is called after each batch of commands. By
    /// default, nothing happens without a command.
    fn next_deadline(&self) -> Option<Duration> {
        None
    }

    /// Returns a command that does nothing but carry a [`Timestamp`], if this state machine measures time itself, as
    /// that of a [`Server`](crate::Server) does. By default, it does not.
    ///
    /// If it does, the leader [stamps](Self::stamp) every command. If no command comes, the leader adds this one to the
    /// log when something [is due](Self::next_deadline), and also from time to time.
    fn time_command() -> Option<Bytes>
    where
        Self: Sized,
    {
        None
    }

    /// Writes the leader's `timestamp` into a command, right before the command is added to the log. It must replace
    /// any timestamp that is there, and must not change the command's length. It is called only if there is a
    /// [`time_command`](Self::time_command).
    fn stamp(command: Bytes, _timestamp: Timestamp) -> Bytes
    where
        Self: Sized,
    {
        command
    }

    /// Returns what the [sessions](crate::guide::limits#sessions) store, if there are any. The node calls this
    /// after each batch of commands, for its status.
    fn session_usage(&self) -> Option<SessionUsage> {
        None
    }

    /// Called at the end of each batch of commands, before their responses are sent. A state machine with a database
    /// can commit one transaction for the whole batch here. By default, it does nothing.
    fn end_batch(&mut self) {}

    /// Answers a query from the current state. Before the node calls this, it makes sure that the state is as current
    /// as the client demands ([`Consistency`](crate::runtime::Consistency)).
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Returns the [epoch](crate::FencingToken::epoch) of fencing tokens, if it is part of the state. By default, it is
    /// 0.
    ///
    /// Implement this if the state machine has a command that begins a new epoch. Like the rest of the state, the epoch
    /// may depend only on the commands. It must never decrease. A [`Server`](crate::Server) already has such a command.
    fn epoch(&self) -> u64 {
        0
    }

    /// Returns whether the state machine stores its state durably itself, for example in an embedded database. By
    /// default, it does not.
    ///
    /// If it does, the node calls [`commit`](Self::commit) after each batch of commands, and stores no snapshots. When
    /// the log has grown enough, it calls [`sync`](Self::sync), and then compacts the log. It takes a
    /// [`snapshot`](Self::snapshot) only to send it to another node.
    ///
    /// [`OnDisk`](crate::typed::OnDisk) is such a state machine for servers.
    fn is_durable(&self) -> bool {
        false
    }

    /// Returns whether the node must [`commit`](Self::commit) now, and not only at the end of the batch. The node asks
    /// after each command. By default, it need not.
    fn needs_commit(&self) -> bool {
        false
    }

    /// Returns whether the metadata of the next [`commit`](Self::commit) replace all earlier metadata, which is the
    /// default. Otherwise they are stored in addition, and a state machine around this one passes only what has changed.
    fn replaces_metadata(&self) -> bool {
        true
    }

    /// Commits everything that was applied, together with `metadata`, in one transaction. It need not be durable yet: a
    /// crash may take the state back to any commit since the last [`sync`](Self::sync). The node calls this only if the
    /// state machine [is durable](Self::is_durable) by itself.
    ///
    /// Only a commit that the state machine has [asked for](Self::needs_commit) may be [rejected](Commit::Rejected).
    ///
    /// # Errors
    /// A [`StateError`] stops the node. After a restart, it continues from an earlier commit.
    fn commit(&mut self, _metadata: &[u8]) -> Result<Commit<Self::Response>, StateError> {
        Ok(Commit::Done)
    }

    /// Makes all [commits](Self::commit) durable. The node calls this before it compacts the log or takes a snapshot,
    /// a second after a commit, and when it stops.
    ///
    /// # Errors
    /// A [`StateError`] stops the node. After a restart, it continues from an earlier commit.
    fn sync(&mut self) -> Result<(), StateError> {
        Ok(())
    }

    /// Returns the metadata of the [commits](Self::commit) in their order, beginning with the last one that has
    /// [replaced](Self::replaces_metadata) the earlier ones. The node calls this once, when it starts, and only if the
    /// state machine [is durable](Self::is_durable) by itself.
    ///
    /// After this call, the state must be the one of the last of these commits. The node applies all later commands
    /// again.
    ///
    /// # Errors
    /// With a [`StateError`], the node does not start.
    fn recover(&mut self) -> Result<Vec<Vec<u8>>, StateError> {
        Ok(Vec::new())
    }

    /// Returns what the log stores instead of a snapshot, if the state machine [is durable](Self::is_durable) by
    /// itself. The node calls this right after a [`sync`](Self::sync). Like [`snapshot`](Self::snapshot), it must
    /// be fast. By default, nothing is written.
    ///
    /// Only a state machine that wraps another one needs to implement this. It writes the part of its snapshot that
    /// does not belong to the inner state machine. Programs that do not know the inner state, such as
    /// [`recovery`](crate::recovery), can read it.
    fn checkpoint_marker(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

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
    fn snapshot(&self) -> SnapshotWriter;

    /// Begins a copy of the state for a [backup](crate::runtime::Handle::export). By default, this is a
    /// [`snapshot`](Self::snapshot). A backup may be the only copy that is left when it is needed, so a state machine
    /// can verify it here in ways that are too expensive for every snapshot.
    fn export(&self) -> SnapshotWriter {
        self.snapshot()
    }

    /// Replaces the whole state with the one in the snapshot. It need not read the snapshot to its end.
    ///
    /// A state machine that is durable by itself may wait until the next [`sync`](Self::sync) before it makes the
    /// new state durable. If the process ends before that, the node restores the same snapshot again.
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

    /// Returns an error unless the commit is done. This is for commits that have no command to reject.
    pub(crate) fn require_done(self) -> Result<(), StateError> {
        match self {
            Self::Done => Ok(()),
            Self::Rejected(_) => Err(StateError::unexpected_rejection()),
        }
    }
}

/// The time at which a leader has added a command to the log, by that leader's monotonic clock.
///
/// The clocks of different leaders cannot be compared, so each term counts from 0. It begins no earlier than the last
/// command of the terms before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Timestamp {
    /// The leader's term.
    pub term: Term,
    /// The milliseconds that this leader has counted, rounded down.
    pub elapsed_ms: u64,
}

impl Timestamp {
    /// Returns the milliseconds that have passed since `earlier`, which is the timestamp of an earlier command in the
    /// same log.
    #[must_use]
    pub fn ms_since(self, earlier: Self) -> u64 {
        if self.term == earlier.term {
            self.elapsed_ms.saturating_sub(earlier.elapsed_ms)
        } else {
            self.elapsed_ms
        }
    }
}

/// How much of [their limits](crate::guide::limits#sessions) the sessions of a group use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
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

    pub(crate) fn reason(&self) -> &(dyn Error + Send + Sync) {
        &*self.reason
    }
}

/// The error of a state machine that is durable by itself, and could not read or write its data. The data of the last
/// [`commit`](StateMachine::commit) is still there, and the log contains all later commands.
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

    pub(crate) fn unexpected_rejection() -> Self {
        Self::new("`commit` may return `Rejected` only right after `apply`, and only without `BATCH_COMMITS`")
    }

    pub(crate) fn reason(&self) -> &(dyn Error + Send + Sync) {
        &*self.reason
    }
}

/// Why a committed command was not applied.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// This version of the state machine does not know the command.
    #[error(transparent)]
    UnknownCommand(#[from] UnknownCommand),
    /// The state machine could not read or write its data.
    #[error(transparent)]
    State(#[from] StateError),
}

quorate_consensus::debug_as_display!(ApplyError);

/// Returns the response of a command, for state machines that implement [`StateMachine::apply`] with
/// [`StateMachine::try_apply`].
///
/// # Panics
/// If the command could not be applied. This does not happen in nodes, because they call `try_apply`.
#[expect(clippy::panic, reason = "`apply` has no other way to say that it cannot")]
pub(crate) fn response_of<T>(applied: Result<T, ApplyError>) -> T {
    applied.unwrap_or_else(|error| panic_any(error.to_string()))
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
