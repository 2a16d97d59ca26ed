//! The errors of consumers.

use std::fmt;

use quorate::{CallError, state::EncodingError};
use serde::{Deserialize, Serialize};

use crate::Position;

/// Why a consumer cannot read events. No error skips an event, so it is always safe to try again.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// A request failed, for example during an outage.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The log cannot serve this consumer.
    #[error(transparent)]
    Log(#[from] LogError),
    /// An event has a variant or a field that the consumer's type does not know. All earlier events were returned.
    #[error("cannot decode event {position} ({error}); upgrade this consumer")]
    UnknownEvent {
        /// The event's position.
        position: Position,
        /// What the type does not know.
        error: EncodingError,
    },
    /// The state machine answered an [`EventQuery`](crate::EventQuery) with something other than the log's page.
    #[error("the answer to an event query is not the log's page; check the state machine's `query`")]
    WrongAnswer,
    /// A page of a [`Load`](crate::Load) does not follow the previous one.
    #[error(
        "a page of the state does not follow the previous one; read the pages linearizably, in the order of the \
         key type"
    )]
    PageOutOfOrder,
}

impl EventError {
    /// Returns whether the error may pass by itself, as an outage does. Retry after a backoff.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Log(LogError::NoLog | LogError::NoEpoch)
                | Self::Call(
                    CallError::Rejected(_)
                        | CallError::Unreachable(_)
                        | CallError::NoGroup(_)
                        | CallError::Unknown(_)
                        | CallError::TimedOut
                        | CallError::ReadTimedOut(_)
                        | CallError::WaitTimedOut
                        | CallError::ReadFailed(_)
                        | CallError::ReplyDiscarded
                )
        )
    }

    /// Returns whether the log cannot continue from the consumer's position, so that the consumer must
    /// [load the state](crate::EventSource::load) again.
    #[must_use]
    pub const fn is_position_lost(&self) -> bool {
        matches!(self, Self::Log(LogError::Freed(_) | LogError::Discarded(_)))
    }
}

/// Why the log cannot serve a consumer.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The state machine answered with [`EventPage::NO_LOG`](crate::EventPage::NO_LOG).
    #[error("the state has no event log yet; finish the rolling upgrade that creates it")]
    NoLog,
    /// The log keeps its events, but cannot give them positions.
    #[error(
        "the event log has no epoch; call `EventLog::begin_epoch` from the state machine's `begin_epoch`, and run \
         `EventSource::adopt` on the servers"
    )]
    NoEpoch,
    /// The consumer with this name was removed, or is an outbox that was never registered.
    #[error(
        "the consumer {0:?} is not registered; unless it was removed on purpose, send `EventCommand::register`, and \
         check that `apply` passes it to the log"
    )]
    NotRegistered(String),
    /// The event after this position was freed or [dropped](crate::Limit::DropOldest).
    #[error(
        "the events after position {0} are no longer kept; load the state again, or remove and register an outbox"
    )]
    Freed(Position),
    /// This position is not in the log's history: a restore discarded it, or it is from another log.
    #[error("position {0} is not in the log's history, probably because of a restore; load the state again")]
    Discarded(Position),
    /// An event [cannot be encoded](quorate::node::typed#which-types), which also makes snapshots fail.
    #[error("cannot encode event number {number}: {reason}")]
    NotEncoded {
        /// The number of the event's position.
        number: u64,
        /// The encoder's message.
        reason: String,
    },
}

// `main` and `unwrap` print errors with `Debug`, so it includes the message.
impl fmt::Debug for EventError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(error) => write!(f, "Call({error:?})"),
            Self::Log(error) => write!(f, "Log({error:?})"),
            Self::UnknownEvent { .. } => write!(f, "UnknownEvent: {self}"),
            Self::WrongAnswer => write!(f, "WrongAnswer: {self}"),
            Self::PageOutOfOrder => write!(f, "PageOutOfOrder: {self}"),
        }
    }
}

impl fmt::Debug for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variant = match self {
            Self::NoLog => "NoLog",
            Self::NoEpoch => "NoEpoch",
            Self::NotRegistered(_) => "NotRegistered",
            Self::Freed(_) => "Freed",
            Self::Discarded(_) => "Discarded",
            Self::NotEncoded { .. } => "NotEncoded",
        };
        write!(f, "{variant}: {self}")
    }
}
