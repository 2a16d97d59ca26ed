//! The responses to commands of sessions, and how they are stored.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionId;
use crate::state_machine::RestoreError;

/// The response to a [`SessionCommand`](super::SessionCommand).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use = "a command may have been refused"]
pub enum SessionResponse<R> {
    /// The state machine has applied the command, now or when it came for the first time. This is its response.
    Applied(R),
    /// The session was opened, and this is its id.
    Opened(SessionId),
    /// The session stays open.
    KeptAlive,
    /// The session was closed.
    Closed,
    /// The command was refused, and was not passed to the state machine.
    Refused(SessionRefusal),
    /// Time has passed.
    Done,
}

/// The reason why a committed command was not passed to the state machine.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SessionRefusal {
    /// The session no longer exists: no command came for too long, it had to make room for others, or it was closed.
    /// The command may have been applied before that.
    #[error("the session has ended: open another")]
    Expired,
    /// The client has acknowledged this sequence number, which means that it no longer waits for the response. The
    /// command was applied before, or never will be.
    #[error("the client has already acknowledged this sequence number: give each command a new one")]
    Acknowledged,
    /// The session already stores the maximum number of responses
    /// ([`SessionOptions::window`](super::SessionOptions::window)). The client can send the same command again later.
    #[error("the session has too many commands without a response: wait for earlier ones first")]
    WindowFull,
    /// The bytes are not a valid command.
    #[error("the bytes are not a session command: encode them with `SessionCommand`")]
    NotUnderstood,
    /// The command **was applied** when it came for the first time, but its response was discarded to stay within [the
    /// limit](crate::guide::limits#sessions).
    #[error(
        "the command was applied, so do not send it again, but its reply is no longer stored: reply with less, and read \
         the rest with a query"
    )]
    ResponseDiscarded,
}

quorate_consensus::debug_as_display!(SessionRefusal);

/// A response that can be stored, so that a client gets it again when it sends the same command again.
pub trait StoredResponse: Clone + Send + Sync + 'static {
    /// Appends the encoded response to `out`. The library stores the length itself.
    fn encode(&self, out: &mut Vec<u8>);

    /// Returns about how many bytes the response needs, for [the limit](crate::guide::limits#sessions). By default, this encodes
    /// it.
    fn size(&self) -> usize {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.len()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// [`RestoreError`] if the bytes are not a response. The node stops, as it does if a snapshot cannot be restored.
    fn decode(bytes: Bytes) -> Result<Self, RestoreError>;
}

impl StoredResponse for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn size(&self) -> usize {
        self.len()
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        Ok(bytes)
    }
}

impl StoredResponse for u64 {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        Ok(Self::from_le_bytes((&*bytes).try_into().map_err(RestoreError::new)?))
    }
}
