//! Commands or queries that were made together and share one ticket.

use std::{ops::Range, sync::Arc};

use super::{
    outcome::{Outcome, Refusal, UnknownReason},
    ticket::{Slot, Ticket, WakeUp},
};
use crate::{
    env::sync::Mutex,
    runtime::{clock::SystemClock, request::metrics::RequestMetrics},
};

/// Collects the outcomes of requests that were made together, and fills their ticket when the last one has arrived.
pub(crate) struct BatchCompletion<T> {
    gathered: Mutex<BatchState<T>>,
    /// The number of requests.
    count: usize,
    slot: Arc<Slot<Vec<T>>>,
}

struct BatchState<T> {
    /// The responses so far. Each piece has the position of its first request. Usually there is only one piece.
    pieces: Vec<(usize, Vec<T>)>,
    /// The number of requests without an outcome.
    open: usize,
    /// The first refusal, if any request was refused.
    refusal: Option<Refusal>,
    /// The first reason for an unknown outcome, if there is any.
    unknown: Option<UnknownReason>,
    /// Where the outcomes of the requests are measured.
    measured_for: Option<Arc<RequestMetrics>>,
}

impl<T> BatchCompletion<T> {
    /// Returns a ticket for `count` requests, and the `BatchCompletion` that collects their outcomes.
    pub(super) fn of(count: usize) -> (Arc<Self>, Ticket<Vec<T>>) {
        let (ticket, slot) = Ticket::new();
        if count == 0 {
            drop(slot.fill(Outcome::Applied(Vec::new())));
        }
        let gathered =
            BatchState { pieces: Vec::new(), open: count, refusal: None, unknown: None, measured_for: None };
        (Arc::new(Self { gathered: Mutex::new(gathered), count, slot }), ticket)
    }

    pub(super) fn measure_for(&self, requests: &Arc<RequestMetrics>) {
        self.gathered.lock().measured_for = Some(Arc::clone(requests));
    }

    /// Adds the outcome of the requests at `positions`. The last one fills the ticket.
    pub(super) fn put(&self, positions: Range<usize>, outcome: Outcome<Vec<T>>, now: &SystemClock) -> WakeUp {
        let mut gathered = self.gathered.lock();
        debug_assert!(positions.end <= self.count, "an outcome belongs to requests of this batch");
        gathered.open -= positions.len();
        match outcome {
            Outcome::Applied(responses) => {
                debug_assert_eq!(responses.len(), positions.len(), "each request has a response");
                gathered.pieces.push((positions.start, responses));
            }
            Outcome::NotAccepted(refusal) => gathered.refusal = gathered.refusal.or(Some(refusal)),
            Outcome::Unknown(reason) => gathered.unknown = gathered.unknown.or(Some(reason)),
        }
        if gathered.open > 0 {
            return WakeUp::NOOP;
        }
        let (outcome, measured_for) = (gathered.take_outcome(), gathered.measured_for.take());
        drop(gathered);
        if let Some(requests) = measured_for {
            requests.record(&outcome, self.slot.age(now), self.count);
        }
        self.slot.fill(outcome)
    }
}

impl<T> BatchState<T> {
    /// Returns the combined outcome of all requests.
    fn take_outcome(&mut self) -> Outcome<Vec<T>> {
        let responses = self.take_responses();
        match (self.unknown, self.refusal) {
            (Some(reason), _) => Outcome::Unknown(reason),
            (None, Some(refusal)) if responses.is_empty() => Outcome::NotAccepted(refusal),
            (None, Some(_)) => Outcome::Unknown(UnknownReason::PartlyApplied { applied: responses.len() }),
            (None, None) => Outcome::Applied(responses),
        }
    }

    /// Returns all responses, in the order of the requests.
    fn take_responses(&mut self) -> Vec<T> {
        let mut pieces = std::mem::take(&mut self.pieces);
        // A follower forwards the commands, and the network may have changed their order.
        pieces.sort_unstable_by_key(|(position, _)| *position);
        let pieces = pieces.into_iter().map(|(_, responses)| responses);
        // A single piece is not copied.
        let joined = pieces.reduce(|mut all, mut next| {
            all.append(&mut next);
            all
        });
        joined.unwrap_or_default()
    }
}
