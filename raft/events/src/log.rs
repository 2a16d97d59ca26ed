//! The event log of an in-memory state machine.

use std::{convert::Infallible, sync::Arc};

use quorate::state::encode;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{EventCommand, EventIndex, EventPage, EventQuery, Limit, LogError, Position, protocol::Page};

/// The number of events in a chunk. With a tree node for each event, freeing a backlog would pause commands much longer.
/// Replicas must agree on this value, because the chunks are part of the state.
const CHUNK_EVENTS: usize = 64;

/// The events of a state machine that its consumers have yet to acknowledge. Make it a field of the state: see the
/// [crate documentation](crate).
///
/// Cloning the log copies no events. The default limit is a million events, with [backpressure](Limit::Backpressure).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventLog<E> {
    index: EventIndex,
    /// Runs of events with their weights, each under the number of its first event.
    chunks: RedBlackTreeMapSync<u64, Vec<(u64, Arc<E>)>>,
}

impl<E> Default for EventLog<E> {
    fn default() -> Self {
        Self::new(Limit::Backpressure(1_000_000))
    }
}

impl<E> EventLog<E> {
    /// Creates an empty log without consumers. It frees no event until it has one.
    #[must_use]
    pub fn new(limit: Limit) -> Self {
        Self { index: EventIndex::new(limit), chunks: RedBlackTreeMapSync::new_sync() }
    }

    /// [Registers](EventCommand::register) a consumer that must get every event from the first one, such as an outbox.
    #[must_use]
    pub fn with_consumer(self, name: impl Into<String>) -> Self {
        Self { index: self.index.with_consumer(name), ..self }
    }

    /// Call this from [`Replicated::begin_epoch`](quorate::Replicated::begin_epoch). Until then, the log keeps its
    /// events, but consumers get [`LogError::NoEpoch`].
    pub fn begin_epoch(&mut self, epoch: u64) {
        self.index.begin_epoch(epoch);
    }

    /// Returns whether the log has reached a [`Limit::Backpressure`]. If so, reject commands that would record events.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.index.is_full()
    }

    /// Records an event of weight 1. This succeeds even if the log is full, because a timer cannot be rejected.
    pub fn push(&mut self, event: E) {
        self.push_weighted(event, 1);
    }

    /// Records an event that counts as `weight` toward the limit, such as the length of its text. Never use the size of
    /// its encoding or of its type, which can differ between builds and would make the replicas diverge.
    pub fn push_weighted(&mut self, event: E, weight: u64) {
        let number = self.index.push(self.index.epoch(), weight);
        let entry = (weight, Arc::new(event));
        if let Some((&first, chunk)) = self.chunks.last()
            && chunk.len() < CHUNK_EVENTS
            && let Some(chunk) = self.chunks.get_mut(&first)
        {
            chunk.push(entry);
        } else {
            self.chunks.insert_mut(number, vec![entry]);
        }
        if self.index.must_drop() {
            self.trim();
        }
    }

    /// Applies a consumer's command, and frees the events that all consumers have acknowledged. Call this even if the
    /// log is full. Consumers ignore the command's reply.
    pub fn apply(&mut self, command: EventCommand) {
        self.index.apply(self.index.epoch(), command);
        self.trim();
    }

    /// Changes the limit. The limit is part of the state, so call this from a command or from `begin_version`.
    pub fn set_limit(&mut self, limit: Limit) {
        self.index.set_limit(limit);
        self.trim();
    }

    /// Returns the position of the last event. Include it in each page of the state for a [`Load`](crate::Load).
    #[must_use]
    pub fn position(&self) -> Position {
        self.index.position()
    }

    /// Returns the total weight of the kept events, which is their count if none has a weight of its own.
    #[must_use]
    pub const fn weight(&self) -> u64 {
        self.index.weight()
    }

    /// Iterates over the kept events, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (Position, &E)> {
        let entries = (self.index.freed() + 1..).zip(self.chunks.values().flatten());
        entries.map(|(number, (_, event))| (self.index.position_of(number), event.as_ref()))
    }

    fn trim(&mut self) {
        let mut weights = self.chunks.values().flatten().map(|(weight, _)| *weight);
        let Ok(()) = self.index.trim(|_| Ok::<_, Infallible>(weights.next().unwrap_or(0)));
        drop(weights);
        let kept = self.index.freed() + 1;
        while let Some((&first, chunk)) = self.chunks.first()
            && first < kept
        {
            let rest = (first..).zip(chunk).filter(|(number, _)| *number >= kept);
            let rest: Vec<_> = rest.map(|(_, entry)| entry.clone()).collect();
            self.chunks.remove_mut(&first);
            if !rest.is_empty() {
                self.chunks.insert_mut(kept, rest);
            }
        }
    }

    fn get(&self, number: u64) -> Option<&(u64, Arc<E>)> {
        let (first, chunk) = self.chunks.range(..=number).next_back()?;
        chunk.get(usize::try_from(number - first).ok()?)
    }
}

impl<E: Serialize + DeserializeOwned> EventLog<E> {
    /// Answers a consumer's query.
    #[must_use]
    pub fn query(&self, query: EventQuery) -> EventPage {
        let page = self.index.query(query, |number| {
            let not_encoded = |reason| LogError::NotEncoded { number, reason };
            let (weight, event) = self.get(number).ok_or_else(|| not_encoded("it is missing".to_owned()))?;
            let bytes = encode::<E>(event).map_err(|error| not_encoded(error.to_string()))?;
            Ok((*weight, bytes))
        });
        page.unwrap_or_else(|error| EventPage(Page::Failed(error)))
    }
}
