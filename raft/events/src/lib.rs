//! Delivers the events of a replicated state machine to systems outside the cluster, such as a read model, a search
//! index or a webhook.
//!
//! The events are part of the state, so failover, snapshots, backups and the simulator cover them. The state machine
//! records them in an [`EventLog`], and passes three kinds of messages through to it:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::{Client, Replicated};
//! use quorate_events::{EventCommand, EventLog, EventPage, EventQuery, EventSource, Position};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Chat {
//!     messages: EventLog<String>,
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! enum Command {
//!     Post(String),
//!     Events(EventCommand),
//! }
//!
//! impl Replicated for Chat {
//!     type Command = Command;
//!     type Reply = bool;
//!     type Query = EventQuery;
//!     type Answer = EventPage;
//!
//!     fn apply(&mut self, command: Command) -> bool {
//!         match command {
//!             Command::Post(_) if self.messages.is_full() => return false,
//!             Command::Post(message) => self.messages.push(message),
//!             Command::Events(command) => self.messages.apply(command),
//!         }
//!         true
//!     }
//!
//!     fn query(&self, query: EventQuery) -> EventPage {
//!         self.messages.query(query)
//!     }
//!
//!     fn begin_epoch(&mut self, epoch: u64) {
//!         self.messages.begin_epoch(epoch);
//!     }
//! }
//!
//! const MESSAGES: EventSource<Chat, String> = EventSource::new(Command::Events, |query| query, |page| page, Some);
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::<Chat>::builder(["127.0.0.1:7001"]).build();
//!     let mut consumer = MESSAGES.consumer(&client, "printer", Position::START);
//!     loop {
//!         for (position, message) in consumer.poll(Duration::from_secs(10))? {
//!             println!("{position}: {message}");
//!         }
//!     }
//! }
//! ```
//!
//! `docs/guide/events.md`, in the `quorate` package, is the guide.
//!
//! | you want to | use |
//! |---|---|
//! | record events in memory | [`EventLog`] |
//! | record them in an on-disk state machine | [`EventIndex`] |
//! | read them from a stored position | [`EventSource::consumer`] |
//! | copy the state before you read its events | [`EventSource::load`] |
//! | send them from the leader | [`EventSource::run_outbox`] |
//! | monitor the log and its consumers | [`EventSource::status`] |
//! | add a log to an existing cluster | [`EventSource::adopt`] |

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod adoption;
mod consumer;
mod error;
mod fragments;
mod index;
mod load;
mod log;
mod outbox;
mod position;
mod protocol;
mod source;
mod status;
#[cfg(test)]
mod tests;
mod wait;

pub use self::{
    consumer::Consumer,
    error::{EventError, LogError},
    index::{EventIndex, Limit},
    load::{Load, Replay},
    log::EventLog,
    outbox::Delivery,
    position::Position,
    protocol::{EventCommand, EventPage, EventQuery},
    source::EventSource,
    status::LogStatus,
};
