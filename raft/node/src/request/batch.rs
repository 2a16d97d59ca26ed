//! Request batches: commands that a client proposed together and that share one ticket, or a single query.
//!
//! Independent commands that arrive back to back are also batched, but each keeps its own ticket.

use std::{any::Any, convert::Infallible, mem, ops::Range, sync::Arc};

use super::{
    outcome::{Outcome, Rejection, UnknownReason},
    ticket::{Completion, stopped},
};
use crate::{env::sync::Mutex, util::oneshot::WakeUp};

/// A client waiting for the outcomes of all or part of a batch.
///
/// The response type is erased, so that one main loop can serve nodes with different state machines. Dropping
/// a waiter tells its client that the node has stopped.
pub(crate) struct Waiter {
    batch: Arc<dyn AnyBatch>,
    /// The batch positions that this waiter covers and that have no outcome yet.
    positions: Range<usize>,
    /// Whether the commands were proposed and may therefore take effect.
    is_in_doubt: bool,
}

/// The outcome of a request that gets no response.
pub(crate) type NoResponse = Outcome<Infallible>;

enum Batch<T> {
    Together(Collector<T>),
    /// Each request has its own ticket. The `Record` callback counts the outcomes for the metrics.
    Separate(Vec<Option<Completion<T>>>, Record<T>),
}

/// Collects the outcomes of a batch until it has all of them.
struct Collector<T> {
    outcomes: Outcomes<T>,
    /// The number of requests without an outcome.
    open: usize,
    finish: Option<Finish<T>>,
}

/// The outcomes of the requests in a batch.
pub struct Outcomes<T> {
    responses: Vec<Option<T>>,
    /// The first rejection, if any.
    rejection: Option<Rejection>,
    /// The reason for the first unknown outcome, if any.
    unknown: Option<UnknownReason>,
}

type Finish<T> = Box<dyn FnOnce(Outcomes<T>) -> WakeUp + Send>;
type Record<T> = Box<dyn Fn(&Outcome<T>, usize) + Send>;

/// A [`Batch`] with its response type erased.
trait AnyBatch: Any + Send + Sync {
    fn fail(&self, positions: Range<usize>, outcome: &NoResponse);
    fn is_abandoned(&self) -> bool;
}

impl dyn AnyBatch {
    #[expect(clippy::expect_used, reason = "a node has one response type per kind of request")]
    fn downcast<T: 'static>(&self) -> &Mutex<Batch<T>> {
        (self as &dyn Any).downcast_ref().expect("the response type matches the waiter's")
    }
}

impl<T> Outcomes<T> {
    /// Returns the outcome of the whole batch, without the responses.
    pub(crate) fn combined(&self) -> Outcome<()> {
        match (self.unknown, self.rejection, self.responses.iter().flatten().count()) {
            (Some(reason), ..) => Outcome::Unknown(reason),
            (None, Some(rejection), 0) => Outcome::Rejected(rejection),
            (None, Some(_), applied) => Outcome::Unknown(UnknownReason::PartlyApplied { applied }),
            (None, None, _) => Outcome::Applied(()),
        }
    }

    /// Returns the number of requests.
    pub const fn count(&self) -> usize {
        self.responses.len()
    }

    /// Returns the responses, if every request has one.
    pub fn responses(&self) -> Option<impl Iterator<Item = &T>> {
        if self.responses.iter().all(Option::is_some) { Some(self.responses.iter().flatten()) } else { None }
    }

    /// Returns all responses, or the batch's rejection or unknown outcome if any request has no response.
    pub fn all(self) -> Outcome<Vec<T>> {
        self.combined().map(|()| self.responses.into_iter().flatten().collect())
    }

    /// Returns the response to a batch of one request.
    pub fn only(self) -> Outcome<T> {
        self.all().map(|mut responses| responses.swap_remove(0))
    }

    /// Returns each request's response, or `None` for a request without one. If no request has a response,
    /// returns the batch's rejection or unknown outcome instead.
    pub fn each(self) -> Outcome<Vec<Option<T>>> {
        let outcome =
            if self.responses.iter().any(Option::is_some) { Outcome::Applied(()) } else { self.combined() };
        outcome.map(|()| self.responses)
    }

    pub(crate) fn new(count: usize) -> Self {
        Self { responses: (0..count).map(|_| None).collect(), rejection: None, unknown: None }
    }
}

impl Waiter {
    /// Creates a waiter for `count` requests (at least one). `finish` receives their outcomes.
    pub(crate) fn new<T: Send + 'static>(
        count: usize,
        finish: impl FnOnce(Outcomes<T>) -> WakeUp + Send + 'static,
    ) -> Self {
        let collector =
            Collector { outcomes: Outcomes::new(count), open: count, finish: Some(Box::new(finish)) };
        Self::of(Batch::Together(collector), count)
    }

    /// Creates the waiter for a request with its own ticket, to which others may be [added](Self::push).
    pub(crate) fn separate<T: Send + 'static>(first: Completion<T>, record: Record<T>) -> Self {
        Self::of(Batch::Separate(vec![Some(first)], record), 1)
    }

    fn of<T: Send + 'static>(batch: Batch<T>, count: usize) -> Self {
        Self { batch: Arc::new(Mutex::new(batch)), positions: 0..count, is_in_doubt: false }
    }

    /// Adds a request to a [separate](Self::separate) batch. The waiter must not have been split yet.
    pub(crate) fn push<T: Send + 'static>(&mut self, completion: Completion<T>) {
        if let Batch::Separate(completions, _) = &mut *self.batch.downcast().lock() {
            completions.push(Some(completion));
            self.positions.end += 1;
        }
    }

    /// Returns the number of requests for which the client waits.
    pub(crate) fn count(&self) -> usize {
        self.positions.len()
    }

    /// Returns whether all tickets of a [separate](Self::separate) batch were dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.batch.is_abandoned()
    }

    /// Splits off the first `count` requests, or all of them if there are fewer. `self` keeps the rest.
    pub(crate) fn split_front(&mut self, count: usize) -> Self {
        let positions = self.positions.start..self.positions.start + count.min(self.count());
        self.positions.start = positions.end;
        Self { batch: Arc::clone(&self.batch), positions, is_in_doubt: self.is_in_doubt }
    }

    /// Records that the commands may take effect from now on. If the waiter is dropped after this, their
    /// outcome is unknown.
    pub(crate) fn mark_in_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Completes each request with the next of `outcomes`. `T` must be the type that the waiter was created
    /// with.
    pub(crate) fn complete<T: Send + 'static>(
        mut self,
        outcomes: impl IntoIterator<Item = Outcome<T>>,
    ) -> Vec<WakeUp> {
        let batch = self.batch.downcast();
        let outcomes = outcomes.into_iter().take(self.positions.len());
        put(batch, outcomes.zip(&mut self.positions))
    }

    /// Fails all of this waiter's requests with `outcome`.
    #[expect(clippy::needless_pass_by_value, reason = "every caller creates the outcome for this call")]
    pub(crate) fn fail(mut self, outcome: NoResponse) {
        if !self.positions.is_empty() {
            self.batch.fail(mem::take(&mut self.positions), &outcome);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if !self.positions.is_empty() {
            self.batch.fail(self.positions.clone(), &stopped(self.is_in_doubt));
        }
    }
}

impl<T: Send + 'static> AnyBatch for Mutex<Batch<T>> {
    fn fail(&self, positions: Range<usize>, outcome: &NoResponse) {
        drop(put(self, positions.map(|position| (outcome.clone().map(|never| match never {}), position))));
    }

    fn is_abandoned(&self) -> bool {
        matches!(&*self.lock(), Batch::Separate(all, _) if all.iter().flatten().all(Completion::is_abandoned))
    }
}

/// Adds outcomes with their positions. Returns the clients to wake.
///
/// The lock is released before a ticket is completed, because completing it may run a client callback.
fn put<T>(batch: &Mutex<Batch<T>>, outcomes: impl Iterator<Item = (Outcome<T>, usize)>) -> Vec<WakeUp> {
    let mut batch = batch.lock();
    match &mut *batch {
        Batch::Together(collector) => {
            let finished = collector.add(outcomes);
            drop(batch);
            finished.into_iter().map(|(finish, outcomes)| finish(outcomes)).filter(WakeUp::is_due).collect()
        }
        Batch::Separate(completions, record) => {
            let done: Vec<_> = outcomes.map(|(outcome, at)| (outcome, completions[at].take())).collect();
            for alike in done.chunk_by(|one, next| mem::discriminant(&one.0) == mem::discriminant(&next.0)) {
                record(&alike[0].0, alike.len());
            }
            drop(batch);
            let wakes = done.into_iter().filter_map(|(outcome, completion)| Some(completion?.fill(outcome)));
            wakes.filter(WakeUp::is_due).collect()
        }
    }
}

impl<T> Collector<T> {
    /// Records outcomes. Once all have arrived, returns them together with the `finish` callback.
    fn add(
        &mut self,
        outcomes: impl Iterator<Item = (Outcome<T>, usize)>,
    ) -> Option<(Finish<T>, Outcomes<T>)> {
        let all = &mut self.outcomes;
        for (outcome, position) in outcomes {
            self.open -= 1;
            match outcome {
                Outcome::Applied(response) => all.responses[position] = Some(response),
                Outcome::Rejected(rejection) => all.rejection = all.rejection.or(Some(rejection)),
                Outcome::Unknown(reason) => all.unknown = all.unknown.or(Some(reason)),
            }
        }
        if self.open > 0 {
            return None;
        }
        Some((self.finish.take()?, mem::replace(all, Outcomes::new(0))))
    }
}
