//! The messages between consumers and the log, which travel inside the application's commands, queries and answers.
//!
//! Commands are stored in the Raft log, and consumers are upgraded apart from servers, so these encodings must not
//! change.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{LogError, LogStatus, Position};

/// A change to the log's consumers. Pass it to [`EventLog::apply`](crate::EventLog::apply).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EventCommand(pub(crate) Command);

impl EventCommand {
    /// Adds a consumer, for which the log keeps all later events. Does nothing if the name is registered already.
    pub fn register(consumer: impl Into<String>) -> Self {
        Self(Command::Register { consumer: consumer.into() })
    }

    /// Removes a consumer, so that the log no longer keeps events for it.
    pub fn remove(consumer: impl Into<String>) -> Self {
        Self(Command::Remove { consumer: consumer.into() })
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Register {
        consumer: String,
    },
    /// Registers a consumer at the position that it has stored, or moves it there, even backward.
    Resume {
        consumer: String,
        position: Position,
    },
    /// Moves a consumer forward. It never registers one, because it may arrive after a `Remove`.
    Acknowledge {
        consumer: String,
        position: Position,
    },
    Remove {
        consumer: String,
    },
}

/// A consumer's request. Pass it to [`EventLog::query`](crate::EventLog::query).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EventQuery(pub(crate) Query);

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Read(Read),
    Status,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) consumer: String,
    pub(crate) after: Position,
    /// Whether to start after the consumer's acknowledged position, if that is later than `after`.
    pub(crate) skips_acknowledged: bool,
    /// The number of the last event to return.
    pub(crate) through: Option<u64>,
    /// How many bytes of the first event the consumer has received in [fragments](Page::Fragment).
    pub(crate) offset: usize,
    pub(crate) max_bytes: usize,
}

/// The answer to an [`EventQuery`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EventPage(pub(crate) Page);

impl EventPage {
    /// The answer of a state machine that has not [created its log](crate::EventSource::adopt) yet.
    pub const NO_LOG: Self = Self(Page::Failed(LogError::NoLog));
}

/// An event's position, its weight and its encoding.
pub(crate) type EncodedEvent = (Position, u64, Bytes);

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum Page {
    /// There are no new events. This variant has no data, so that only an event or an error ends a watch.
    Empty,
    /// Consecutive events, and the log's limit.
    Events {
        events: Vec<EncodedEvent>,
        limit: u64,
    },
    /// A part of an event that exceeds `max_bytes`. `size` and `checksum` describe the whole encoding, which may
    /// differ between servers.
    Fragment {
        event: EncodedEvent,
        size: usize,
        checksum: u64,
        limit: u64,
    },
    Status {
        status: LogStatus,
        has_epoch: bool,
    },
    Failed(LogError),
}
