//! A batch: one or more commands or queries that a client has made together, and that share one ticket.

use std::{any::Any, convert::Infallible, ops::Range, sync::Arc};

use super::{
    outcome::{Outcome, Refusal, UnknownReason},
    ticket::{WakeUp, stopped},
};
use crate::env::sync::Mutex;

/// A client that waits for the outcomes of a batch, or of a part of it.
///
/// The type of the responses is erased, so that one main loop can serve nodes with different state machines. If a waiter
/// is dropped, its client gets the outcome that the node has stopped.
pub(crate) struct Waiter {
    batch: Arc<dyn AnyBatch>,
    /// The positions in the batch that this waiter stands for, and that have no outcome yet.
    positions: Range<usize>,
    /// Whether the commands were proposed, so that they may take effect.
    is_in_doubt: bool,
}

/// The outcome of a request that gets no response.
pub(crate) type NoResponse = Outcome<Infallible>;

/// Collects the outcomes of a batch until it has all of them.
struct Batch<T> {
    responses: Vec<Option<T>>,
    /// The number of requests without an outcome.
    open: usize,
    /// The first refusal, if any request was refused.
    refusal: Option<Refusal>,
    /// The first reason for an unknown outcome, if there is any.
    unknown: Option<UnknownReason>,
    finish: Option<Finish<T>>,
}

type Finish<T> = Box<dyn FnOnce(Outcome<Vec<T>>) -> WakeUp + Send>;

/// A [`Batch`] with responses of any type.
trait AnyBatch: Any + Send + Sync {
    fn fail(&self, positions: Range<usize>, outcome: &NoResponse);
}

impl Waiter {
    /// Creates the waiter for `count` requests, at least one. `finish` gets their combined outcome.
    pub(crate) fn new<T: Send + 'static>(
        count: usize,
        finish: impl FnOnce(Outcome<Vec<T>>) -> WakeUp + Send + 'static,
    ) -> Self {
        let responses = (0..count).map(|_| None).collect();
        let batch =
            Batch { responses, open: count, refusal: None, unknown: None, finish: Some(Box::new(finish)) };
        Self { batch: Arc::new(Mutex::new(batch)), positions: 0..count, is_in_doubt: false }
    }

    /// Returns the number of requests for which the client waits.
    pub(crate) fn count(&self) -> usize {
        self.positions.len()
    }

    /// Splits off the first `count` requests, or all if there are fewer. `self` then stands for the others.
    pub(crate) fn split_front(&mut self, count: usize) -> Self {
        let positions = self.positions.start..self.positions.start + count.min(self.count());
        self.positions.start = positions.end;
        Self { batch: Arc::clone(&self.batch), positions, is_in_doubt: self.is_in_doubt }
    }

    /// Records that the commands may take effect from now on. If the waiter is dropped after this, their outcome is unknown.
    pub(crate) fn mark_in_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Takes one of `outcomes` for each request. `T` must be the type with which the waiter was created.
    pub(crate) fn complete<T: Send + 'static>(
        mut self,
        outcomes: impl IntoIterator<Item = Outcome<T>>,
    ) -> WakeUp {
        let batch = (&*self.batch as &dyn Any).downcast_ref::<Mutex<Batch<T>>>();
        debug_assert!(batch.is_some(), "the client waits for responses of another type");
        let outcomes = outcomes.into_iter().take(self.positions.len());
        batch.map_or(WakeUp::NOOP, |batch| put(batch, outcomes.zip(&mut self.positions)))
    }

    /// Tells the client that none of the requests gets a response, and why.
    #[expect(clippy::needless_pass_by_value, reason = "every caller creates the outcome for this call")]
    pub(crate) fn fail(mut self, outcome: NoResponse) {
        self.batch.fail(std::mem::take(&mut self.positions), &outcome);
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
}

/// Adds outcomes with their positions. The last one finishes the batch.
fn put<T>(batch: &Mutex<Batch<T>>, outcomes: impl Iterator<Item = (Outcome<T>, usize)>) -> WakeUp {
    let mut batch = batch.lock();
    for (outcome, position) in outcomes {
        batch.open -= 1;
        match outcome {
            Outcome::Applied(response) => batch.responses[position] = Some(response),
            Outcome::NotAccepted(refusal) => batch.refusal = batch.refusal.or(Some(refusal)),
            Outcome::Unknown(reason) => batch.unknown = batch.unknown.or(Some(reason)),
        }
    }
    let is_complete = batch.open == 0;
    let Some(finish) = batch.finish.take_if(|_| is_complete) else { return WakeUp::NOOP };
    let responses: Vec<T> = batch.responses.drain(..).flatten().collect();
    let outcome = match (batch.unknown, batch.refusal) {
        (Some(reason), _) => Outcome::Unknown(reason),
        (None, Some(refusal)) if responses.is_empty() => Outcome::NotAccepted(refusal),
        (None, Some(_)) => Outcome::Unknown(UnknownReason::PartlyApplied { applied: responses.len() }),
        (None, None) => Outcome::Applied(responses),
    };
    // Release the lock first, because this may call a callback of the client.
    drop(batch);
    finish(outcome)
}
