//! Stores the planned events.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

/// The planned events, ordered by time. Events at the same time happen in the order in which they were planned.
pub(crate) struct EventQueue<E> {
    /// The time, the number, and the position of each event.
    moments: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    places: Vec<Option<E>>,
    free: Vec<usize>,
    next: u64,
}

impl<E> EventQueue<E> {
    pub(crate) fn new() -> Self {
        Self { moments: BinaryHeap::new(), places: Vec::new(), free: Vec::new(), next: 0 }
    }

    pub(crate) fn add(&mut self, at: Duration, event: E) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some(event);
        self.moments.push(Reverse((at, self.next, place)));
        self.next += 1;
    }

    /// Removes the next event, and returns it with its time.
    pub(crate) fn take(&mut self) -> Option<(Duration, E)> {
        let Reverse((at, _, place)) = self.moments.pop()?;
        self.free.push(place);
        self.places[place].take().map(|event| (at, event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_in_the_order_of_time_and_then_of_planning() {
        let mut event_queue = EventQueue::new();
        for (at, event) in [(3, "d"), (1, "a"), (2, "b"), (2, "c")] {
            event_queue.add(Duration::from_millis(at), event);
        }
        let order: Vec<_> = std::iter::from_fn(|| event_queue.take()).map(|(_, event)| event).collect();
        assert_eq!(order, ["a", "b", "c", "d"]);
    }
}
