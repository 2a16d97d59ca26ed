//! A key-value store that records each put as an event. It accepts the puts of the `kv_server` example's client.

use std::{ops::Bound, sync::Arc};

use imbl::OrdMap;
use quorate::Replicated;
use quorate_events::{EventCommand, EventLog, EventPage, EventQuery, EventSource, Limit, Position};
use quorate_examples::kv_store::Reply;
use serde::{Deserialize, Serialize};

/// The number of keys in a page of the state.
const PAGE_KEYS: usize = 4_096;

pub(super) const EVENTS: EventSource<EventStore, Put> =
    EventSource::new(Command::Events, Query::Events, Answer::Events, |answer| {
        if let Answer::Events(page) = answer { Some(page) } else { None }
    });

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct EventStore {
    values: OrdMap<Arc<str>, Arc<str>>,
    events: EventLog<Put>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Put {
    pub(super) key: Arc<str>,
    pub(super) value: Arc<str>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Put { key: Arc<str>, value: Arc<str> },
    Events(EventCommand),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    Values { after: Option<Arc<str>> },
    Events(EventQuery),
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Values { rows: Vec<Put>, position: Position },
    Events(EventPage),
}

impl Default for EventStore {
    fn default() -> Self {
        Self { values: OrdMap::new(), events: EventLog::new(Limit::Backpressure(u64::MAX)) }
    }
}

impl Replicated for EventStore {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Put { key, value } => {
                self.values.insert(Arc::clone(&key), Arc::clone(&value));
                self.events.push(Put { key, value });
            }
            Command::Events(command) => self.events.apply(command),
        }
        Reply::Done
    }

    fn query(&self, query: Query) -> Answer {
        match query {
            Query::Values { after } => {
                let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
                let rows = self.values.range::<_, Arc<str>>(range).take(PAGE_KEYS);
                let rows = rows.map(|(key, value)| Put { key: Arc::clone(key), value: Arc::clone(value) });
                Answer::Values { rows: rows.collect(), position: self.events.position() }
            }
            Query::Events(query) => Answer::Events(self.events.query(query)),
        }
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.events.begin_epoch(epoch);
    }
}
