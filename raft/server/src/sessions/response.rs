//! The responses to commands of sessions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionId;

/// The response to a [`SessionCommand`](super::SessionCommand).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use = "a command may have been refused"]
pub enum SessionResponse {
    /// The state machine has applied the command, now or when it came for the first time. This is its
    /// response.
    Applied(Reply),
    /// The session was opened, and this is its id.
    Opened(SessionId),
    /// Time has passed.
    Done,
    /// The session was closed.
    Closed,
    /// The command was refused, and was not passed to the state machine.
    Rejected(SessionRejection),
}

/// The reason why a committed command was not passed to the state machine.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SessionRejection {
    /// The session no longer exists: no command came for too long, it had to make room for others, or it was
    /// closed. The command may have been applied before that.
    #[error("the session has ended: open another")]
    Expired,
    /// The client has acknowledged this sequence number, which means that it no longer waits for the
    /// response. The command was applied before, or never will be.
    #[error("the client has already acknowledged this sequence number: give each command a new one")]
    Acknowledged,
    /// The session already stores the maximum number of responses
    /// ([`SessionOptions::window`](super::SessionOptions::window)). The client can send the same command
    /// again later.
    #[error("the session has too many commands without a response: wait for earlier ones first")]
    WindowFull,
    /// The bytes are not a valid command.
    #[error("the bytes are not a session command: encode them with `SessionCommand`")]
    NotUnderstood,
    /// The command **was applied** when it came for the first time, but its response was discarded to stay
    /// within the limit (`docs/guide/limits.md`).
    #[error(
        "the command was applied, so do not send it again, but its reply is no longer stored: reply with \
         less, and read the rest with a query"
    )]
    ResponseDiscarded,
}

quorate_consensus::debug_with_message! {
    SessionRejection: Expired, Acknowledged, WindowFull, NotUnderstood, ResponseDiscarded
}

/// The reply to a command for a group's state. Sessions store it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The encoded reply of the state.
    User(Bytes),
    /// A command of the library itself was applied, and this is the epoch after it.
    Epoch(u64),
    /// An operator has skipped the command, because the state has failed at it.
    Skipped,
    /// The command was applied, but its reply cannot be encoded or sent, for this reason.
    NotEncoded(String),
}

impl Reply {
    /// Returns the bytes of the user's data, or of the text.
    pub(crate) const fn size(&self) -> usize {
        match self {
            Self::User(reply) => reply.len(),
            Self::NotEncoded(reason) => reason.len(),
            Self::Epoch(_) | Self::Skipped => 0,
        }
    }
}
