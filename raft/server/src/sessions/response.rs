//! Responses to session commands.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionId;

/// The response to a [`SessionCommand`](super::SessionCommand).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use = "the command may have been rejected"]
pub(crate) enum SessionResponse {
    /// The state machine's reply. For a duplicate command, this is the original reply.
    Applied(Reply),
    /// The session was opened with this ID.
    Opened(SessionId),
    /// Log time was advanced.
    Done,
    /// The session was closed.
    Closed,
    /// The command was rejected without reaching the state machine.
    Rejected(SessionRejection),
}

impl SessionResponse {
    /// Returns whether this is the result of one of the application's commands.
    pub(crate) const fn has_application_reply(&self) -> bool {
        matches!(self, Self::Applied(Reply::User(_) | Reply::NotEncoded(_)))
    }

    /// Returns whether the state machine has applied the command, on this attempt or an earlier one.
    pub(crate) const fn was_applied(&self) -> bool {
        matches!(self, Self::Applied(_) | Self::Rejected(SessionRejection::ResponseDiscarded))
    }
}

/// The reason why a committed command was not passed to the state machine.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum SessionRejection {
    /// The session timed out, was evicted, or was closed. An earlier attempt of the command may have been
    /// applied.
    #[error("session expired; open a new one")]
    Expired,
    /// The client has acknowledged this sequence number, so it is no longer waiting for the response. The
    /// command either was already applied or never will be.
    #[error("the client already acknowledged this sequence number; give each command a new one")]
    Acknowledged,
    /// The session already stores the maximum number of responses
    /// ([`SessionOptions::window`](super::SessionOptions::window)). The client can retry later.
    #[error("the session has too many commands in flight; wait for earlier ones to complete")]
    WindowFull,
    /// The bytes are not a valid command.
    #[error("invalid session command; encode it with `SessionCommand`")]
    NotUnderstood,
    /// The command **was applied** on an earlier attempt, but its response was discarded to stay within the
    /// limit (`docs/guide/limits.md`).
    #[error(
        "the command was applied and must not be retried, but its reply is no longer stored; return large \
         results from a query instead"
    )]
    ResponseDiscarded,
    /// The command is [ordered](super#order), and its predecessor has not been applied.
    #[error("the previous command of the session has not been applied; retry from that command")]
    OutOfOrder,
}

quorate_consensus::debug_with_message! {
    SessionRejection: Expired, Acknowledged, WindowFull, NotUnderstood, ResponseDiscarded, OutOfOrder
}

/// The reply to an applied command, as stored in a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The state machine's encoded reply.
    User(Bytes),
    /// A system command was applied. Contains the resulting epoch.
    Epoch(u64),
    /// An operator skipped the command because the state machine failed on it.
    Skipped,
    /// The command was applied, but its reply cannot be encoded or sent, for this reason.
    NotEncoded(String),
}

impl Reply {
    /// Returns the size in bytes of the application's reply or the error string.
    pub(crate) const fn size(&self) -> usize {
        match self {
            Self::User(reply) => reply.len(),
            Self::NotEncoded(reason) => reason.len(),
            Self::Epoch(_) | Self::Skipped => 0,
        }
    }
}
