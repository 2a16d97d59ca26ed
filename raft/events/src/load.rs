//! Copies a state of any size while it changes.
//!
//! Each page of the state is read at a later position than the page before it. The events between the two positions
//! bring the keys of all earlier pages up to date. They are skipped for later keys, whose pages already include their
//! effects. After each page, the copy therefore equals the state at that page's position, up to its last key.
//!
//! Replaying after each page, instead of after the last one, lets the log free events during a long load.

use std::{borrow::Borrow, fmt, mem, time::Duration};

use quorate::{CallError, GroupApi, state::State};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Consumer, EventError, EventSource, Position,
    protocol::Command,
    wait::{Blocking, run_blocking},
};

/// The timeout of each request, which is the default of a group's handle.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Builds a consistent copy of a state from pages with keys of type `K`. [`EventSource::load`] creates it, and
/// `docs/guide/events.md` has an example.
///
/// Start with an empty copy, and repeat these steps until [`position`](Self::position) returns a position:
///
/// 1. Query the rows after [`last_key`](Self::last_key), and the [log's position](crate::EventLog::position) with them.
/// 2. Call [`add_page`](Self::add_page).
/// 3. Apply the [`Replay`] that it returns, and insert the rows.
///
/// Then store that position, and create a [`Consumer`] at it. If the process stops earlier, start again.
pub struct Load<G, S: State, E, K> {
    consumer: Consumer<G, S, E>,
    /// The events since the last page. They are kept here so that a failed `add_page` loses none.
    events: Vec<E>,
    last_key: Option<K>,
    is_complete: bool,
}

/// The events between two pages of a [`Load`].
#[derive(Debug)]
#[must_use = "the earlier pages are out of date without these events"]
pub struct Replay<E, K> {
    /// The events, in order. Apply each only to the keys that the replay [applies to](Self::applies_to).
    pub events: Vec<E>,
    /// The last key of the earlier pages.
    last_key: Option<K>,
}

impl<E, K> Replay<E, K> {
    /// Returns whether `key` is in the range of the earlier pages. Ask for each key that an event changes: a transfer
    /// may apply to only one of its accounts.
    pub fn applies_to<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.last_key.as_ref().is_some_and(|last| key <= last.borrow())
    }
}

impl<S: State<Answer: PartialEq>, E: Serialize + DeserializeOwned> EventSource<S, E> {
    /// Registers the consumer `name`, and starts to copy the state for it. Use this for a new consumer, and for one
    /// whose [position is lost](EventError::is_position_lost).
    ///
    /// # Errors
    /// If a request fails, there is no log, or its events have no epoch.
    pub fn load<G: GroupApi<S>, K>(
        &self,
        group: &G,
        name: &str,
    ) -> Result<Load<G::Owned, S, E, K>, EventError> {
        // Without an epoch, the pages would have no valid positions.
        self.status(group)?;
        group.call(self.command(Command::Register { consumer: name.to_owned() }))?;
        let consumer = self.consumer(group, name, Position::START);
        Ok(Load { consumer, events: Vec::new(), last_key: None, is_complete: false })
    }
}

impl<G, S, E, K> Load<G, S, E, K>
where
    G: GroupApi<S>,
    S: State<Answer: PartialEq>,
    E: Serialize + DeserializeOwned,
    K: Ord + Clone,
{
    /// Returns the key after which the next page starts, or `None` for the first page.
    pub const fn last_key(&self) -> Option<&K> {
        self.last_key.as_ref()
    }

    /// Takes the position of the next page, and its last key. An empty page has no last key, and completes the load.
    ///
    /// # Errors
    /// [`EventError`]. After an [`EventError::Call`], drop the page and query it again.
    pub fn add_page(&mut self, position: Position, last_key: Option<K>) -> Result<Replay<E, K>, EventError> {
        if self.is_complete || (last_key.is_some() && last_key <= self.last_key) {
            return Err(EventError::PageOutOfOrder);
        }
        let consumer = &mut self.consumer;
        if self.last_key.is_none() {
            // This also frees an old backlog of the consumer, which may be keeping the log full.
            consumer.restart_at(position, TIMEOUT)?;
        }
        while consumer.position().number < position.number {
            let events = run_blocking(consumer.poll_with(&mut Blocking, TIMEOUT, Some(position.number)))?;
            if events.is_empty() {
                return Err(CallError::WaitTimedOut.into());
            }
            self.events.extend(events.into_iter().map(|(_, event)| event));
        }
        if consumer.position() != position {
            return Err(EventError::PageOutOfOrder);
        }
        // A full log records no events, so there may be no next poll to do this.
        consumer.acknowledge_if_due();
        let replay = Replay { events: mem::take(&mut self.events), last_key: self.last_key.clone() };
        match last_key {
            Some(key) => self.last_key = Some(key),
            None => self.is_complete = true,
        }
        Ok(replay)
    }

    /// Returns the position at which the copy equals the whole state, or `None` if the load needs more pages.
    pub const fn position(&self) -> Option<Position> {
        if self.is_complete { Some(self.consumer.position()) } else { None }
    }
}

impl<G, S: State, E, K> fmt::Debug for Load<G, S, E, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Load").field("consumer", &self.consumer).finish_non_exhaustive()
    }
}
