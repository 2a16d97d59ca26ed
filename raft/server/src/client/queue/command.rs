//! A command on its way through a [session](super::session).

use std::{sync::Arc, time::Duration};

use super::{fifo::Submitter, retry::Attempts};
use crate::{
    client::{error::CallError, route::Failure},
    connection::Attempt,
    env::Instant,
    protocol::Reply,
    sessions::SessionId,
    util::oneshot,
};

/// What the caller needs to enqueue a command, or to enqueue it again.
pub(crate) struct Command {
    pub(super) payload: Vec<u8>,
    /// The command's position among all requests of the queue.
    pub(super) number: u64,
    pub(crate) submitter: Arc<Submitter>,
    /// Whether the caller blocks until the command ends, so that no later command can depend on its place.
    pub(super) is_blocking: bool,
    /// The session and sequence number of an attempt that may have been applied. Servers deduplicate by them, so all
    /// retries must use them.
    pub(crate) in_doubt: Option<(SessionId, u64)>,
}

/// The result of a command that was removed from the queue.
pub(crate) enum CommandResult {
    Final(Result<Reply, CallError>),
    /// The last attempt had no effect, and the caller may enqueue the command again.
    Rejected(Failure, Command),
}

pub(super) struct QueuedCommand {
    pub(super) command: Command,
    pub(super) caller: oneshot::Sender<CommandResult>,
    pub(super) stage: Stage,
    pub(super) attempts: Attempts,
    /// When the caller started waiting, and its timeout.
    pub(super) wait: Option<(Instant, Duration)>,
    /// Whether the command must be sent individually, because its batch was rejected for a reason that may
    /// apply to only one command.
    pub(super) is_alone: bool,
    /// Whether the caller has dropped the command.
    pub(super) is_canceled: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waits for a read of its [ordered handle](super::fifo).
    Held,
    Backlog,
    /// Has this sequence number.
    Window(u64),
    /// Has left the window after a rejection, so that it holds up no other command.
    Aside,
}

impl Command {
    pub(crate) const fn new(payload: Vec<u8>, submitter: Arc<Submitter>, is_blocking: bool) -> Self {
        Self { payload, number: 0, submitter, is_blocking, in_doubt: None }
    }

    /// Returns whether the command may still be applied behind all commands that were submitted so far.
    pub(super) fn may_go_last(&self) -> bool {
        self.submitter.is_last(self.number) || (self.is_blocking && self.in_doubt.is_none())
    }
}

impl QueuedCommand {
    pub(super) fn new(command: Command, caller: oneshot::Sender<CommandResult>) -> Self {
        Self {
            command,
            caller,
            stage: Stage::Held,
            attempts: Attempts::default(),
            wait: None,
            is_alone: false,
            is_canceled: false,
        }
    }

    pub(super) const fn next_attempt(&self) -> Attempt {
        if self.command.in_doubt.is_some() { Attempt::Retry } else { self.attempts.next() }
    }

    /// Returns whether a retry could outlast the caller's timeout, which would turn a definite rejection into an
    /// unknown outcome.
    pub(super) fn is_too_late(&self) -> bool {
        let may_outlast = |(since, timeout): (Instant, Duration)| {
            self.attempts.may_outlast(timeout.saturating_sub(since.elapsed()))
        };
        self.command.in_doubt.is_none() && self.wait.is_some_and(may_outlast)
    }
}
