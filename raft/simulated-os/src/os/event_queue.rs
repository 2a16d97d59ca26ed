//! A priority queue of scheduled events.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

/// Scheduled events, ordered by time and then by insertion order.
pub(super) struct EventQueue<E> {
    /// Each event's time, sequence number and slot. Canceled events are removed lazily when they reach the
    /// front.
    moments: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    /// The event in each slot, or `None` if it was taken or canceled.
    places: Vec<Option<E>>,
    /// The slots that can be reused.
    free: Vec<usize>,
    /// The next sequence number.
    next: u64,
}

/// Identifies an event until it is taken or cancelled.
#[derive(Clone, Copy)]
pub(super) struct EventId(usize);

impl<E> EventQueue<E> {
    pub(super) fn new() -> Self {
        Self { moments: BinaryHeap::new(), places: Vec::new(), free: Vec::new(), next: 0 }
    }

    pub(super) fn add(&mut self, at: Duration, event: E) -> EventId {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some(event);
        self.moments.push(Reverse((at, self.next, place)));
        self.next += 1;
        EventId(place)
    }

    pub(super) fn cancel(&mut self, id: EventId) {
        self.places[id.0] = None;
    }

    /// Returns the time of the next event.
    pub(super) fn next_time(&mut self) -> Option<Duration> {
        loop {
            let Reverse((at, _, place)) = *self.moments.peek()?;
            if self.places[place].is_some() {
                return Some(at);
            }
            self.moments.pop();
            self.free.push(place);
        }
    }

    /// Removes and returns the next event and its time, if it is due at or before `limit`.
    pub(super) fn take(&mut self, limit: Duration) -> Option<(Duration, E)> {
        if self.next_time()? > limit {
            return None;
        }
        let Reverse((at, _, place)) = self.moments.pop()?;
        self.free.push(place);
        self.places[place].take().map(|event| (at, event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut queue = EventQueue::new();
        let events = [(3, "d"), (1, "a"), (2, "b"), (2, "cancelled"), (2, "c"), (4, "too late")];
        let ids = events.map(|(at, event)| queue.add(Duration::from_millis(at), event));
        queue.cancel(ids[3]);
        let due = std::iter::from_fn(|| queue.take(Duration::from_millis(3)));
        assert_eq!(due.map(|(_, event)| event).collect::<Vec<_>>(), ["a", "b", "c", "d"]);
    }
}
