//! Startup errors, state machine errors, and the reasons why a node stops.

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
    util::{panics::panic_message, text::quote},
};

/// A boxed state machine error. The `?` operator converts other errors into it.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Why a node could not be started.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// An option has an invalid value.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The configuration is invalid or does not match the stored state.
    #[error(transparent)]
    Core(#[from] NewError),
    /// The storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine could not restore the snapshot in storage.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// An on-disk state machine could not read its state.
    #[error(transparent)]
    State(#[from] StateError),
    /// An on-disk state machine's data is missing or was replaced by an older copy, and the log entries
    /// needed to rebuild it have been compacted.
    ///
    /// A `Server` does not return this error, but fetches the state from a peer.
    #[error(
        "the state machine has lost data: its applied index is {applied}, but the log is compacted up to \
         index {log}; put its latest data back, or remove this node from the cluster and add an empty one"
    )]
    StateLost {
        /// The state machine's applied index.
        applied: LogIndex,
        /// The state machine's applied index at the time the log was compacted.
        log: LogIndex,
    },
    /// An on-disk state machine's data does not belong to this log.
    #[error(
        "the state machine's data does not belong to this log: its last applied entry (index {applied}) is \
         not in the log (last index {log}), so one of them is stale or from another node; put the right \
         one back, or remove this node from the cluster and add an empty one"
    )]
    StateLogMismatch {
        /// The state machine's applied index.
        applied: LogIndex,
        /// The index of the last entry in the log.
        log: LogIndex,
    },
    /// The storage is empty, but the node [has voted or replicated
    /// entries](crate::transport::Transport::has_participated) before.
    #[error(
        "{node} has voted or replicated entries before, but its storage is empty, so acknowledged commands \
         could be lost; unless its old storage can be restored, remove it from the cluster and add it \
         under a new ID"
    )]
    StorageLost {
        /// The node's ID.
        node: NodeId,
    },
    /// The node could append entries that exceed the transport's maximum message size.
    #[error(
        "raft.{name} is {bytes}, but the transport limits messages to {max} bytes; on all nodes, lower \
         raft.{name} to {} or raise the transport's max_message_bytes to at least {needed}",
        .max.saturating_sub(.needed - .bytes)
    )]
    MessageTooLarge {
        /// The field of [`Config`](crate::consensus::Config) that is too large.
        name: &'static str,
        /// The field's value.
        bytes: usize,
        /// The transport's maximum message size.
        max: usize,
        /// The message size limit that this configuration requires.
        needed: usize,
    },
    /// [`Options::request_timeout`](crate::Options::request_timeout) is less than two election timeouts.
    #[error(
        "request_timeout is {timeout:?}, so requests would fail at every election; raise it to at least \
         {needed:?}"
    )]
    RequestTimeoutTooShort {
        /// The configured request timeout.
        timeout: Duration,
        /// The minimum request timeout: two election timeouts.
        needed: Duration,
    },
    /// The `Typed` state machine declares this
    /// `VERSION`, but standalone nodes do not negotiate versions. Use a
    /// `Server`, or leave `VERSION` at 1 and migrate with a command.
    #[error(
        "the state machine has VERSION {0}, but standalone nodes do not negotiate versions; use a `Server`"
    )]
    Versioned(u32),
    /// The operating system could not start a thread.
    #[error("cannot start a thread for the node ({0}); check the process's resource limits")]
    Thread(io::Error),
}

quorate_consensus::debug_with_message! {
    StartError: Options, Core, Storage, Restore, State, StateLost, StateLogMismatch, StorageLost,
    MessageTooLarge, RequestTimeoutTooShort, Versioned, Thread
}

/// Why a node has stopped. Cheap to clone.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// The application stopped the node.
    #[error("stopped on request")]
    Requested,
    /// Storage failed. The node no longer knows which of its writes are durable.
    #[error("stopped: storage failed ({0}); check the disk and data directory before restarting")]
    Storage(Arc<StorageError>),
    /// The state machine could not restore a snapshot from the leader.
    #[error("stopped: {0}")]
    Restore(Arc<RestoreError>),
    /// The state machine returned an error, usually a disk error. After a restart, the node resumes from the
    /// last state committed to disk.
    #[error("stopped: {0}")]
    State(Arc<StateError>),
    /// The cluster committed a command that this node's state machine version does not recognize. The command
    /// stays in the log, and is applied once the node restarts with a version that recognizes it.
    #[error(
        "stopped: cannot apply the committed command at index {index}: {error}; upgrade this server to the \
         version that its peers run"
    )]
    UnknownCommand {
        /// The index of the command in the log.
        index: LogIndex,
        /// The error that the state machine returned.
        error: Arc<UnknownCommand>,
    },
    /// The state machine panicked while applying a committed command. It will panic again after a restart,
    /// and on every other node that applies the command. Replicas on a `Server` do not stop for this reason.
    #[error(
        "stopped: the state machine panicked while applying the command at index {index}: {}; fix \
         the state machine, because this committed command is replayed on every restart",
        quote(message)
    )]
    CommandPanicked {
        /// The index of the command in the log.
        index: LogIndex,
        /// The panic message.
        message: Arc<str>,
    },
    /// The server was removed from its cluster. Only a `Server` detects this.
    #[error(
        "stopped: this server was removed from its cluster; to make it a new member, empty its directory \
         and start it with `join`"
    )]
    Removed,
    /// The core cannot continue, for example because the storage was created with the wrong members.
    #[error("stopped: {0}")]
    Usage(UsageError),
    /// One of the node's components panicked.
    #[error("stopped: {part} panicked: {}", quote(message))]
    Panicked {
        /// The component that panicked.
        part: Component,
        /// The panic message.
        message: Arc<str>,
    },
    /// The node was stopped, but a component did not finish within 10 seconds. Its thread was detached, and
    /// still holds the storage or state machine that it uses.
    #[error("stopped, but {0} is unresponsive; exit this process before restarting the node")]
    Hung(Component),
}

quorate_consensus::debug_with_message! {
    StopReason: Requested, Storage, Restore, State, UnknownCommand, CommandPanicked, Removed, Usage, Panicked,
    Hung
}

/// A component of a node. Errors name it to show where a failure occurred.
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
    /// The thread that creates and saves a snapshot of the [`StateMachine`](crate::StateMachine).
    Snapshot,
    /// The node's main loop, which also calls the transport and reads from the storage.
    Loop,
}

impl Component {
    /// Runs `call`, a call into this component, so that a panic is attributed to this component and not to
    /// the caller.
    pub(crate) fn call<T>(self, call: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(call))
            .unwrap_or_else(|panic| resume_unwind(Box::new(StopReason::panicked(self, &*panic))))
    }
}

impl StopReason {
    /// Attributes a panic to `part`, unless it originated in a [call](Component::call) into another
    /// component.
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
            // The runtime reports only writes that the storage has fsynced, so the storage is at fault.
            ReadyError::Usage(UsageError::NotWritten { .. }) => {
                let problem = "the storage has a bug: its reader does not return a write after `sync`";
                StorageError::Io(io::Error::other(problem)).into()
            }
            ReadyError::Usage(error) => Self::Usage(error),
        }
    }
}

/// Restarting a replica can fail in the same ways as starting it for the first time.
impl From<StartError> for StopReason {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other errors mean that the stored state does not match the log"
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

/// The error for a command that this version of the state machine does not recognize. See
/// [`StateMachine::check`](crate::StateMachine::check).
#[derive(thiserror::Error)]
#[error("this version of the state machine does not recognize the command ({})", quote(reason))]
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

/// An error returned by the state machine, usually a disk error. The data from its last commit is intact, and
/// the log contains all later commands.
#[derive(thiserror::Error)]
#[error(
    "the state machine cannot read or write its data ({}), but no acknowledged command is lost; \
     fix that cause, which may be a full or failing disk, before restarting the node",
    quote(reason)
)]
pub struct StateError {
    reason: BoxError,
}

quorate_consensus::debug_with_message!(StateError);

impl StateError {
    /// Creates the error with the underlying cause `reason`.
    pub fn new(reason: impl Into<BoxError>) -> Self {
        Self { reason: reason.into() }
    }
}

/// The error for a snapshot that the state machine could not restore.
#[derive(thiserror::Error)]
#[error(
    "the snapshot cannot be restored ({}); if its format is incompatible, run a version that can \
     read it",
    quote(reason)
)]
pub struct RestoreError {
    reason: BoxError,
}

quorate_consensus::debug_with_message!(RestoreError);

impl RestoreError {
    pub(crate) fn new(reason: impl Into<BoxError>) -> Self {
        Self { reason: reason.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_write_is_reported_as_a_storage_bug() {
        let reason = StopReason::from(ReadyError::Usage(UsageError::NotWritten { number: 1 })).to_string();
        assert!(reason.contains("the storage has a bug") && !reason.contains("RawNode"), "{reason}");
    }
}
