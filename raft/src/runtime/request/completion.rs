//! The node's end of a request: tells the client the outcome of its command or query.

use std::{
    any::Any,
    convert::Infallible,
    iter,
    marker::PhantomData,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::{
    batch::BatchCompletion,
    outcome::{Outcome, RefusalReason, UnknownReason},
    ticket::{Slot, Ticket, WakeUp},
};
use crate::runtime::{clock::SystemClock, request::metrics::RequestMetrics};

/// Tells a client the outcome of its command or query, whose response is a `T`.
///
/// Most parts of a node only pass a completion on, and do not need its type. They use the [`ReplySender`] in it. So these
/// parts do not depend on the state machine, and are compiled only once.
///
/// Every client gets an answer. If a completion is dropped, for example because a thread has panicked, its client is
/// told that the node has stopped.
pub(crate) struct Completion<T> {
    client: ReplySender,
    response: PhantomData<fn(T)>,
}

/// A client that waits for the outcome of its requests, with responses of any type.
///
/// Requests that a client has made together share one `ReplySender`. If some of them end before the others, it is split.
pub(crate) struct ReplySender {
    /// `None` after the client was told.
    receiver: Option<Receiver>,
    /// Whether the command was proposed, so that it may take effect.
    is_in_doubt: bool,
}

/// The receiver of the outcome.
enum Receiver {
    /// A ticket or a callback for one request.
    One {
        slot: Arc<dyn AnySlot>,
        /// Where the outcome of the request is measured.
        measured_for: Option<Arc<RequestMetrics>>,
    },
    /// A ticket that stands for many requests. `positions` are those that this client still waits for.
    Many { batch: Arc<dyn AnyBatchCompletion>, positions: Range<usize> },
}

/// The outcome of a request that gets no response.
type Failure = Outcome<Infallible>;

/// The outcome if the response does not have the type that the client's ticket was created for. Only a bug in this
/// library can cause this.
const OF_ANOTHER_TYPE: Failure = Outcome::Unknown(UnknownReason::Stopped);

/// A [`Slot`] for a response of any type.
trait AnySlot: Any + Send + Sync {
    fn age(&self, now: &SystemClock) -> Duration;
    fn fail(&self, failure: Failure) -> WakeUp;
}

/// A [`BatchCompletion`] of responses of any type.
trait AnyBatchCompletion: Any + Send + Sync {
    fn measure_for(&self, requests: &Arc<RequestMetrics>);
    fn fail(&self, positions: Range<usize>, failure: Failure, now: &SystemClock) -> WakeUp;
}

impl<T: Send + 'static> Completion<T> {
    /// Returns a ticket for the client, and the completion that fills it.
    pub(crate) fn ticket() -> (Self, Ticket<T>) {
        let (ticket, slot) = Ticket::new();
        (Self::of(slot), ticket)
    }

    /// Returns one ticket for `count` requests, and the completion that fills it. If there are no requests, the ticket
    /// is filled already.
    pub(crate) fn many(count: usize) -> (Self, Ticket<Vec<T>>) {
        let (batch, ticket) = BatchCompletion::<T>::of(count);
        let receiver = (count > 0).then_some(Receiver::Many { batch, positions: 0..count });
        (ReplySender { receiver, is_in_doubt: false }.expecting(), ticket)
    }

    /// Returns a completion that calls `callback` with the outcome. A panic of the callback does not affect the node.
    pub(crate) fn callback(callback: impl FnOnce(Outcome<T>) + Send + 'static) -> Self {
        Self::of(Slot::with_callback(callback))
    }

    fn of(slot: Arc<Slot<T>>) -> Self {
        ReplySender { receiver: Some(Receiver::One { slot, measured_for: None }), is_in_doubt: false }
            .expecting()
    }

    /// Whether nobody has the ticket any more. Only for a completion that was made [with a ticket](Self::ticket).
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(&self.client.receiver, Some(Receiver::One { slot, .. }) if Arc::strong_count(slot) == 1)
    }

    /// Tells the client the outcome. If this stands for many requests, all of them get the same outcome, which cannot
    /// be [`Applied`](Outcome::Applied).
    pub(crate) fn complete(self, outcome: Outcome<T>) {
        match outcome {
            Outcome::Applied(response) => {
                drop(self.respond(&mut iter::once(response), &SystemClock::new()));
            }
            Outcome::NotAccepted(refusal) => self.client.fail(Outcome::NotAccepted(refusal)),
            Outcome::Unknown(reason) => self.client.fail(Outcome::Unknown(reason)),
        }
    }

    /// Tells the client that all requests were applied or answered. Takes one response for each of them from
    /// `responses`.
    ///
    /// `now` is the current time. If a thread waits for the ticket, it is woken when the returned value is dropped.
    pub(crate) fn respond(mut self, responses: &mut impl Iterator<Item = T>, now: &SystemClock) -> WakeUp {
        match self.client.receiver.take() {
            Some(Receiver::One { slot, measured_for }) => {
                // If there is no response for the command, its outcome is unknown.
                let outcome =
                    responses.next().map_or(Outcome::Unknown(UnknownReason::Stopped), Outcome::Applied);
                if let Some(requests) = measured_for {
                    requests.record(&outcome, slot.age(now), 1);
                }
                match (&*slot as &dyn Any).downcast_ref::<Slot<T>>() {
                    Some(slot) => slot.fill(outcome),
                    None => slot.fail(OF_ANOTHER_TYPE),
                }
            }
            Some(Receiver::Many { batch, positions }) => {
                let responses = responses.take(positions.len()).collect();
                match (&*batch as &dyn Any).downcast_ref::<BatchCompletion<T>>() {
                    Some(batch) => batch.put(positions, Outcome::Applied(responses), now),
                    None => batch.fail(positions, OF_ANOTHER_TYPE, now),
                }
            }
            None => WakeUp::NOOP,
        }
    }

    /// See [`ReplySender::mark_in_doubt`].
    pub(crate) fn mark_in_doubt(&mut self) {
        self.client.mark_in_doubt();
    }
}

impl<T> From<Completion<T>> for ReplySender {
    fn from(completion: Completion<T>) -> Self {
        completion.client
    }
}

impl ReplySender {
    /// Returns the client as one that waits for responses of type `T`. This must be the type with which its completion
    /// was created.
    pub(crate) fn expecting<T: Send + 'static>(self) -> Completion<T> {
        debug_assert!(self.expects::<T>(), "the client waits for responses of another type");
        Completion { client: self, response: PhantomData }
    }

    fn expects<T: Send + 'static>(&self) -> bool {
        match &self.receiver {
            Some(Receiver::One { slot, .. }) => (&**slot as &dyn Any).is::<Slot<T>>(),
            Some(Receiver::Many { batch, .. }) => (&**batch as &dyn Any).is::<BatchCompletion<T>>(),
            None => true,
        }
    }

    /// Returns the number of requests for which the client waits.
    pub(crate) fn count(&self) -> usize {
        match &self.receiver {
            Some(Receiver::One { .. }) => 1,
            Some(Receiver::Many { positions, .. }) => positions.len(),
            None => 0,
        }
    }

    /// Splits off the first `count` requests, or all if there are fewer. `self` then stands for the others.
    pub(crate) fn split_front(&mut self, count: usize) -> Self {
        let receiver = match &mut self.receiver {
            Some(_) if count == 0 => None,
            Some(Receiver::Many { batch, positions }) if count < positions.len() => {
                let front = positions.start..positions.start + count;
                positions.start = front.end;
                Some(Receiver::Many { batch: Arc::clone(batch), positions: front })
            }
            all => all.take(),
        };
        Self { receiver, is_in_doubt: self.is_in_doubt }
    }

    /// Has `requests` measure the outcome, and how long the request took.
    ///
    /// The node calls this, not the client's thread. Otherwise many threads would compete for the reference count of
    /// `requests`.
    pub(crate) fn measure_for(&mut self, requests: &Arc<RequestMetrics>) {
        match &mut self.receiver {
            Some(Receiver::One { measured_for, .. }) => *measured_for = Some(Arc::clone(requests)),
            Some(Receiver::Many { batch, .. }) => batch.measure_for(requests),
            None => {}
        }
    }

    /// Records that the command may take effect from now on. If the client is dropped after this, the outcome is unknown.
    pub(crate) fn mark_in_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Tells the client that none of its requests gets a response, and why.
    pub(crate) fn fail(mut self, failure: Failure) {
        self.tell(failure);
    }

    fn tell(&mut self, failure: Failure) {
        let wake_up = match self.receiver.take() {
            Some(Receiver::One { slot, measured_for }) => {
                if let Some(requests) = measured_for {
                    requests.record(&failure, slot.age(&SystemClock::new()), 1);
                }
                slot.fail(failure)
            }
            Some(Receiver::Many { batch, positions }) => batch.fail(positions, failure, &SystemClock::new()),
            None => WakeUp::NOOP,
        };
        drop(wake_up);
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        self.tell(if self.is_in_doubt {
            Outcome::Unknown(UnknownReason::Stopped)
        } else {
            Outcome::refused(RefusalReason::Stopped, None)
        });
    }
}

impl<T: Send + 'static> AnySlot for Slot<T> {
    fn age(&self, now: &SystemClock) -> Duration {
        self.age(now)
    }

    fn fail(&self, failure: Failure) -> WakeUp {
        self.fill(failure.map(|never| match never {}))
    }
}

impl<T: Send + 'static> AnyBatchCompletion for BatchCompletion<T> {
    fn measure_for(&self, requests: &Arc<RequestMetrics>) {
        self.measure_for(requests);
    }

    fn fail(&self, positions: Range<usize>, failure: Failure, now: &SystemClock) -> WakeUp {
        self.put(positions, failure.map(|never| match never {}), now)
    }
}

/// Calls a callback of the user. If it panics, the panic hook has reported that, and the node continues.
pub(crate) fn call<T>(callback: impl FnOnce(T), argument: T) {
    let _panic = catch_unwind(AssertUnwindSafe(|| callback(argument)));
}
