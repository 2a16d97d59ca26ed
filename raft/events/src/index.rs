//! The bookkeeping of a log: positions, consumers and the limit. The events themselves are stored elsewhere.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::state::Digest;
use serde::{Deserialize, Serialize};

use crate::{
    EventCommand, EventPage, EventQuery, LogError, LogStatus, Position,
    protocol::{Command, Page, Query, Read},
};

/// Commands wait while an in-memory log encodes a page, so a page of several events is limited in count and size.
const PAGE_EVENTS_MAX: u64 = 4_096;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// An upper bound for what a page adds to each event's encoding.
const EVENT_OVERHEAD_BYTES: usize = 40;

/// The total weight of the events that a log keeps, and what happens beyond it. An event weighs 1, unless you
/// [give it a weight](crate::EventLog::push_weighted).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Limit {
    /// At this weight, the log [is full](crate::EventLog::is_full), and the application should reject commands that
    /// record events. The log never drops an unacknowledged event.
    Backpressure(u64),
    /// Beyond this weight, the log drops its oldest events, except the last one. A consumer that has not read them
    /// gets [`LogError::Freed`].
    DropOldest(u64),
}

/// The version of the stored encoding. A release fails to decode a version that it does not know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Format {
    V1,
}

/// An [`EventLog`](crate::EventLog) without its events, for a state machine that keeps them in its own table.
///
/// Store the index in one row, and each event with its weight under its number, all in the transaction of the command.
/// `docs/guide/events.md` has the steps.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventIndex {
    format: Format,
    limit: Limit,
    /// Each epoch, under the number of its first event.
    epochs: BTreeMap<u64, u64>,
    /// The log keeps the events from `freed + 1` to `last`.
    freed: u64,
    last: u64,
    /// The total weight of the kept events.
    weight: u64,
    /// The number of the last event that each consumer has acknowledged.
    consumers: BTreeMap<String, u64>,
}

impl EventIndex {
    /// Creates the index of an empty log.
    #[must_use]
    pub const fn new(limit: Limit) -> Self {
        Self {
            format: Format::V1,
            limit,
            epochs: BTreeMap::new(),
            freed: 0,
            last: 0,
            weight: 0,
            consumers: BTreeMap::new(),
        }
    }

    /// See [`EventLog::with_consumer`](crate::EventLog::with_consumer).
    #[must_use]
    pub fn with_consumer(mut self, name: impl Into<String>) -> Self {
        self.apply(self.epoch(), EventCommand::register(name));
        self
    }

    /// Sets the epoch of later events, and of all events that have none. No group has the epoch 0, so that value means
    /// that the state machine has not been told its epoch.
    pub(crate) fn begin_epoch(&mut self, epoch: u64) {
        if epoch != 0 && epoch != self.epoch() {
            let first = if self.epochs.is_empty() { 1 } else { self.last + 1 };
            self.epochs.insert(first, epoch);
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epochs.last_key_value().map_or(0, |(_, epoch)| *epoch)
    }

    /// Counts a new event, and returns the number to store it under. `epoch` is the last argument of
    /// [`set_epoch`](quorate::state::OnDiskStateMachine::set_epoch). Call [`trim`](Self::trim) afterward.
    pub fn push(&mut self, epoch: u64, weight: u64) -> u64 {
        self.begin_epoch(epoch);
        self.last += 1;
        self.weight = self.weight.saturating_add(weight);
        self.last
    }

    /// Applies a consumer's command. `epoch` is as for [`push`](Self::push). Call [`trim`](Self::trim) afterward.
    pub fn apply(&mut self, epoch: u64, command: EventCommand) {
        self.begin_epoch(epoch);
        match command.0 {
            Command::Register { consumer } => {
                self.consumers.entry(consumer).or_insert(self.last);
            }
            // The consumer learns of an invalid position from its next read.
            Command::Resume { consumer, position } => {
                if self.is_in_history(position) && position.number >= self.freed {
                    self.consumers.insert(consumer, position.number);
                }
            }
            Command::Acknowledge { consumer, position } => {
                if self.is_in_history(position)
                    && let Some(acknowledged) = self.consumers.get_mut(&consumer)
                {
                    *acknowledged = position.number.max(*acknowledged);
                }
            }
            Command::Remove { consumer } => {
                self.consumers.remove(&consumer);
            }
        }
    }

    /// Calls `delete` with the number of each event that the log no longer keeps, in ascending order. `delete` returns
    /// the event's weight.
    ///
    /// # Errors
    /// The error of `delete`.
    pub fn trim<X>(&mut self, mut delete: impl FnMut(u64) -> Result<u64, X>) -> Result<(), X> {
        let acknowledged = self.consumers.values().copied().min().unwrap_or(0);
        while self.freed < acknowledged || self.must_drop() {
            self.weight = self.weight.saturating_sub(delete(self.freed + 1)?);
            self.freed += 1;
        }
        Ok(())
    }

    pub(crate) const fn must_drop(&self) -> bool {
        matches!(self.limit, Limit::DropOldest(limit) if self.weight > limit && self.freed + 1 < self.last)
    }

    /// Answers a consumer's query. `get` returns the weight and the [encoding](quorate::state::encode) of the event
    /// with a number.
    ///
    /// # Errors
    /// The error of `get`.
    pub fn query<B: Into<Bytes>, X>(
        &self,
        query: EventQuery,
        get: impl FnMut(u64) -> Result<(u64, B), X>,
    ) -> Result<EventPage, X> {
        let page = match query.0 {
            // A new group learns its epoch only with its first command, so an empty log needs none.
            _ if self.epochs.is_empty() && self.last > 0 => Page::Failed(LogError::NoEpoch),
            Query::Status => Page::Status { status: self.status(), has_epoch: !self.epochs.is_empty() },
            Query::Read(read) => match self.first_to_read(&read) {
                Ok(first) => self.page(first, &read, get)?,
                Err(error) => Page::Failed(error),
            },
        };
        Ok(EventPage(page))
    }

    /// See [`EventLog::is_full`](crate::EventLog::is_full).
    #[must_use]
    pub const fn is_full(&self) -> bool {
        matches!(self.limit, Limit::Backpressure(limit) if self.weight >= limit)
    }

    /// Changes the limit. Call [`trim`](Self::trim) afterward.
    pub const fn set_limit(&mut self, limit: Limit) {
        self.limit = limit;
    }

    /// See [`EventLog::position`](crate::EventLog::position).
    #[must_use]
    pub fn position(&self) -> Position {
        self.position_of(self.last)
    }

    /// See [`EventLog::weight`](crate::EventLog::weight).
    #[must_use]
    pub const fn weight(&self) -> u64 {
        self.weight
    }

    pub(crate) const fn freed(&self) -> u64 {
        self.freed
    }

    pub(crate) fn position_of(&self, number: u64) -> Position {
        let epoch = self.epochs.range(..=number).next_back().map_or(0, |(_, epoch)| *epoch);
        Position { epoch, number }
    }

    /// Returns whether this log has passed through `position`.
    fn is_in_history(&self, position: Position) -> bool {
        position.number <= self.last && position == self.position_of(position.number)
    }

    fn status(&self) -> LogStatus {
        let backlogs =
            self.consumers.iter().map(|(name, acknowledged)| (name.clone(), self.last - acknowledged));
        LogStatus {
            position: self.position(),
            weight: self.weight,
            limit: self.limit,
            backlogs: backlogs.collect(),
        }
    }

    /// Returns the number of the event that a consumer needs next.
    fn first_to_read(&self, read: &Read) -> Result<u64, LogError> {
        if !self.is_in_history(read.after) {
            return Err(LogError::Discarded(read.after));
        }
        let not_registered = || LogError::NotRegistered(read.consumer.clone());
        let acknowledged = self.consumers.get(&read.consumer);
        let mut after = read.after.number;
        if read.skips_acknowledged {
            after = after.max(*acknowledged.ok_or_else(not_registered)?);
        }
        // A consumer cannot register at a freed position, so report that cause first.
        if after < self.freed {
            return Err(LogError::Freed(self.position_of(after)));
        }
        acknowledged.ok_or_else(not_registered)?;
        Ok(after + 1)
    }

    fn page<B: Into<Bytes>, X>(
        &self,
        first: u64,
        read: &Read,
        mut get: impl FnMut(u64) -> Result<(u64, B), X>,
    ) -> Result<Page, X> {
        let (Limit::Backpressure(limit) | Limit::DropOldest(limit)) = self.limit;
        let last = self.last.min(read.through.unwrap_or(u64::MAX)).min(first + PAGE_EVENTS_MAX - 1);
        if first > last {
            return Ok(Page::Empty);
        }
        let (weight, bytes) = get(first)?;
        let bytes: Bytes = bytes.into();
        let position = self.position_of(first);
        let size = bytes.len();
        if size > read.max_bytes {
            let checksum = Digest::of(&(position, &bytes)).unwrap_or_default().value();
            let start = read.offset.min(size);
            let fragment = bytes.slice(start..size.min(start + read.max_bytes));
            return Ok(Page::Fragment { event: (position, weight, fragment), size, checksum, limit });
        }

        let mut page_bytes = size;
        let mut events = vec![(position, weight, bytes)];
        for number in first + 1..=last {
            // The next page starts with this event, and reports its error.
            let Ok((weight, bytes)) = get(number) else { break };
            let bytes: Bytes = bytes.into();
            page_bytes += bytes.len() + EVENT_OVERHEAD_BYTES;
            if page_bytes > read.max_bytes.min(PAGE_BYTES_MAX) {
                break;
            }
            events.push((self.position_of(number), weight, bytes));
        }
        Ok(Page::Events { events, limit })
    }
}
