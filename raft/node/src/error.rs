//! The errors of starting a node and of its state machine, and the reasons why a node has stopped.

use std::{
    any::Any,
    error::Error,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use crate::{
    consensus::{LogIndex, NewError, NodeId, ReadyError, StorageError, UsageError},
    options::OptionsError,
    util::panics::panic_message,
};

/// Any error of a state machine. The operator `?` converts other errors to it.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Why a node could not be started.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// An option has a value with which no node can run.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The configuration is not valid, or does not fit what is in storage.
    #[error(transparent)]
    Core(#[from] NewError),
    /// The storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine could not restore the snapshot in storage.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The state machine stores its state itself, and could not read it.
    #[error(transparent)]
    State(#[from] StateError),
    /// The state machine stores its state itself, and the log was compacted because the state contained its
    /// entries. But now the state is missing, or is an older copy.
    #[error(
        "the state machine has lost data: it contains the log up to index {applied}, but the log begins only \
         after index {log}. Restore the latest data of the state machine. Or reset this node, so that it \
         gets its data from the others (for a server: move its directory aside, and start it with `join` and \
         `take_over`)"
    )]
    StateLost {
        /// The index of the last entry that the state contains.
        applied: LogIndex,
        /// The index of the last entry that the state contained when the log was compacted.
        log: LogIndex,
    },
    /// The state machine stores its state itself, and this state does not belong to this log.
    #[error(
        "the data of the state machine do not belong to this log: they contain it up to index {applied}, and \
         the log, which ends at {log}, does not have that entry. One of them is an older copy, or belongs to \
         another node. Restore both from the same moment. Or reset this node, so that it gets its data from \
         the others (for a server: move its directory aside, and start it with `join` and `take_over`)"
    )]
    StateOfAnotherLog {
        /// The index of the last entry that the state contains.
        applied: LogIndex,
        /// The index of the last entry in the log.
        log: LogIndex,
    },
    /// The storage is empty, but the node [has voted or replicated
    /// entries](crate::transport::Transport::has_participated) before.
    #[error(
        "{node} has voted or replicated entries before, but its storage is empty, so acknowledged commands \
         could be lost: start it with its old storage. Or remove it from the cluster, and add it under a new \
         id"
    )]
    StorageLost {
        /// The id of the node.
        node: NodeId,
    },
    /// The node could append entries that are too large for a message of its transport.
    #[error(
        "{name} is {bytes}, and the transport carries messages of {max} bytes at most: raise \
         max_message_bytes of the transport to at least {needed} on all nodes, or lower {name}"
    )]
    MessageTooLarge {
        /// The field of [`Config`](crate::consensus::Config) that is too large.
        name: &'static str,
        /// Its value.
        bytes: usize,
        /// The maximum size of a message of the transport.
        max: usize,
        /// The maximum size that would be needed.
        needed: usize,
    },
    /// [`Options::request_timeout`](crate::Options::request_timeout) is less than two election timeouts.
    #[error(
        "request_timeout is {timeout:?}, so requests would fail at every election: raise it to at least \
         {needed:?}"
    )]
    RequestTimeoutTooShort {
        /// Its value.
        timeout: Duration,
        /// The length of two election timeouts.
        needed: Duration,
    },
    /// The state is [`Typed`](crate::typed::Typed), and has this [`VERSION`](crate::Replicated::VERSION).
    #[error(
        "the state has the VERSION {0}, but nodes do not agree on versions: use a `Server`, or leave VERSION \
         at 1 and migrate with a command"
    )]
    Versioned(u32),
    /// The operating system could not start a thread.
    #[error("cannot start a thread for the node: check the limits of this process ({0})")]
    Thread(io::Error),
}

quorate_consensus::debug_with_message! {
    StartError: Options, Core, Storage, Restore, State, StateLost, StateOfAnotherLog, StorageLost,
    MessageTooLarge, RequestTimeoutTooShort, Versioned, Thread
}

/// Why a node has stopped. Cheap to clone.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// The program has stopped the node.
    #[error("stopped on request")]
    Requested,
    /// Storage failed. The node no longer knows which of its writes are durable.
    #[error("stopped: storage failed: check the disk, then start the node again ({0})")]
    Storage(Arc<StorageError>),
    /// The state machine could not restore a snapshot from the leader.
    #[error("stopped: {0}")]
    Restore(Arc<RestoreError>),
    /// The state machine has returned an error, usually because of its disk. When the node is started again,
    /// it continues from the last state that was committed to disk.
    #[error("stopped: {0}")]
    State(Arc<StateError>),
    /// The cluster has committed a command that this node's version of the state machine does not know. The
    /// command stays in the log. It is applied when a version that knows it is started.
    #[error(
        "stopped: the command at index {index} of the log is committed, but this version does not know it: \
         update this server to the version that the others run, then start the node again ({error})"
    )]
    UnknownCommand {
        /// The index of the command in the log.
        index: LogIndex,
        /// The error that the state machine returned.
        error: Arc<UnknownCommand>,
    },
    /// The state machine panicked while it applied a committed command. It will panic again when the node is
    /// started again, and on every other node that applies the command. The replicas on a `Server` do not
    /// stop for this.
    #[error(
        "stopped: the state machine panicked while it applied the command at index {index} of the log: \
         {message}. The command is committed, so this happens again on every start: correct the state \
         machine"
    )]
    CommandPanicked {
        /// The index of the command in the log.
        index: LogIndex,
        /// The message of the panic.
        message: Arc<str>,
    },
    /// The server was removed from its cluster. Only a `Server` detects this.
    #[error(
        "stopped: this server was removed from its cluster; to make it a new member, empty its directory \
         and start it with `join`"
    )]
    Removed,
    /// The core cannot go on, for example because the storage was created with the wrong members.
    #[error("stopped: {0}")]
    Usage(UsageError),
    /// A part of the node panicked.
    #[error("stopped: {part} panicked: {message}")]
    Panicked {
        /// The part that panicked.
        part: Component,
        /// The message of the panic.
        message: Arc<str>,
    },
    /// The node was stopped, but a part of it did not finish within 10 seconds. The thread of that part was
    /// left behind, together with the storage or the state machine that it uses.
    #[error("stopped, but {0} hangs: end this process before you start the node again")]
    Hung(Component),
}

quorate_consensus::debug_with_message! {
    StopReason: Requested, Storage, Restore, State, UnknownCommand, CommandPanicked, Removed, Usage, Panicked,
    Hung
}

/// A part of a node, named in errors to show where the failure was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Component {
    /// The library itself. This is a bug: please report it.
    Core,
    /// The [`StateMachine`](crate::StateMachine).
    StateMachine,
    /// The [`StorageWriter`](crate::consensus::StorageWriter).
    Storage,
    /// The [`Transport`](crate::transport::Transport).
    Transport,
    /// The thread that makes a snapshot of the [`StateMachine`](crate::StateMachine) and saves it.
    Snapshot,
    /// The node's main loop, which also calls the transport and reads from the storage.
    Loop,
}

impl Component {
    /// Calls this part from within another one. If it panics, the reason for the stop names this part.
    pub(crate) fn call<T>(self, call: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(call))
            .unwrap_or_else(|panic| resume_unwind(Box::new(StopReason::panicked(self, &*panic))))
    }
}

impl StopReason {
    /// Blames `part` for a panic, unless that has come from a [call](Component::call) of another part.
    pub(crate) fn panicked(part: Component, payload: &(dyn Any + Send)) -> Self {
        if let Some(reason) = payload.downcast_ref::<Self>() {
            return reason.clone();
        }
        Self::Panicked { part, message: panic_message(payload).into() }
    }
}

impl From<ReadyError> for StopReason {
    fn from(error: ReadyError) -> Self {
        match error {
            ReadyError::Storage(error) => error.into(),
            // The runtime reports only what the storage has written and synced, so the storage has lost it.
            ReadyError::Usage(error @ UsageError::NotWritten { .. }) => {
                StorageError::Io(io::Error::other(error)).into()
            }
            ReadyError::Usage(error) => Self::Usage(error),
        }
    }
}

/// A replica that is restarted can fail as it can at its first start.
impl From<StartError> for StopReason {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other errors say that the stored state does not fit the log"
    )]
    fn from(error: StartError) -> Self {
        match error {
            StartError::Storage(error) => error.into(),
            StartError::Restore(error) => error.into(),
            StartError::State(error) => error.into(),
            other => StateError::new(other.to_string()).into(),
        }
    }
}

impl From<StorageError> for StopReason {
    fn from(error: StorageError) -> Self {
        Self::Storage(Arc::new(error))
    }
}

impl From<StateError> for StopReason {
    fn from(error: StateError) -> Self {
        Self::State(Arc::new(error))
    }
}

impl From<RestoreError> for StopReason {
    fn from(error: RestoreError) -> Self {
        Self::Restore(Arc::new(error))
    }
}

impl fmt::Display for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Core => "the library itself",
            Self::StateMachine => "the state machine",
            Self::Storage => "storage",
            Self::Transport => "the transport",
            Self::Snapshot => "the snapshot task",
            Self::Loop => "the main loop",
        })
    }
}

/// The error for a command that this version of the state machine does not know: see
/// [`StateMachine::check`](crate::StateMachine::check).
#[derive(thiserror::Error)]
#[error("this version of the state machine does not know the command ({reason})")]
pub struct UnknownCommand {
    reason: BoxError,
}

quorate_consensus::debug_with_message!(UnknownCommand);

impl UnknownCommand {
    /// Creates the error. `reason` says why the command cannot be decoded.
    pub fn new(reason: impl Into<BoxError>) -> Self {
        Self { reason: reason.into() }
    }

    /// Returns why the command cannot be decoded.
    pub fn reason(&self) -> &(dyn Error + Send + Sync) {
        &*self.reason
    }
}

/// An error that the state machine has returned, usually because of its disk. The data of its last commit is
/// still there, and the log contains all later commands.
#[derive(thiserror::Error)]
#[error(
    "the state machine cannot read or write its data: check that its disk has room and works, then start the \
     node again; nothing that was acknowledged is lost ({reason})"
)]
pub struct StateError {
    reason: BoxError,
}

quorate_consensus::debug_with_message!(StateError);

impl StateError {
    /// Creates the error. `reason` says what has failed.
    pub fn new(reason: impl Into<BoxError>) -> Self {
        Self { reason: reason.into() }
    }
}

/// The error for a snapshot that the state machine could not restore.
#[derive(thiserror::Error)]
#[error("the snapshot cannot be restored ({reason}): remove that cause, or run a version that can read it")]
pub struct RestoreError {
    reason: BoxError,
}

quorate_consensus::debug_with_message!(RestoreError);

impl RestoreError {
    pub(crate) fn new(reason: impl Into<BoxError>) -> Self {
        Self { reason: reason.into() }
    }
}
