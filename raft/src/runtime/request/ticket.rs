//! The client's end of a request: a ticket for the outcome of a command or query.

use std::{
    cell::Cell,
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::{
    completion::call,
    outcome::{Outcome, RefusalReason},
};
use crate::{
    env::{
        per_thread,
        sync::Mutex,
        thread::{Thread, current, park_timeout},
    },
    runtime::clock::{Clock, SystemClock},
};

/// The future outcome of a command or a query.
///
/// The client can wait for it, poll it, await it as a future, or set a callback. Dropping the ticket does not cancel
/// the command.
///
/// After a batch of commands was applied, all their tickets are filled before any thread is woken. So a thread with
/// many open commands should wait for the oldest one, and then [take](Self::try_take) all outcomes that have arrived.
#[must_use = "a command may be refused, and only the ticket tells"]
pub struct Ticket<T> {
    slot: Arc<Slot<T>>,
}

/// There is no outcome yet. Contains the ticket, so that the caller can wait for it again.
#[derive(thiserror::Error)]
#[error("there is no outcome yet: wait again, or treat it as unknown")]
pub struct StillPending<T> {
    /// The ticket without an outcome.
    pub ticket: Ticket<T>,
}

quorate_consensus::debug_as_display!(StillPending<T> where T);

/// Holds the outcome until the client takes it.
pub(crate) struct Slot<T> {
    state: Mutex<State<T>>,
    /// When the client made the request.
    begin: SystemClock,
}

/// Dropping this wakes the client that waits for an outcome.
pub(crate) struct WakeUp(Option<Sleeper>);

enum Sleeper {
    Thread(Thread),
    Task(Waker),
}

per_thread! {
    /// When the last command that this thread has proposed began. This identifies its ticket well enough, and unlike an
    /// address it is the same in each run of a simulation.
    static LAST_ASKED: Cell<Option<SystemClock>> = const { Cell::new(None) };
    /// Whether this thread waited for that command before it proposed another.
    static WAITS_AT_ONCE: Cell<bool> = const { Cell::new(false) };
}

type Callback<T> = Box<dyn FnOnce(Outcome<T>) + Send>;

enum State<T> {
    Waiting,
    Awaited(Sleeper),
    Called(Callback<T>),
    Done(Outcome<T>),
    Taken,
}

impl<T> Ticket<T> {
    /// Returns a ticket, and the slot for its outcome.
    pub(crate) fn new() -> (Self, Arc<Slot<T>>) {
        let slot = Slot::new(State::Waiting);
        (Self { slot: Arc::clone(&slot) }, slot)
    }

    /// Returns the ticket of a request that was refused before it reached a node.
    pub(crate) fn refused(reason: RefusalReason) -> Self {
        Self { slot: Slot::new(State::Done(Outcome::refused(reason, None))) }
    }

    /// Waits for the outcome, at most for `timeout`.
    ///
    /// # Errors
    /// [`StillPending`] after the timeout. The command may still be applied later. Also returned, without waiting, if
    /// the outcome was [taken](Self::try_take) before.
    pub fn wait(self, timeout: Duration) -> Result<Outcome<T>, StillPending<T>> {
        WAITS_AT_ONCE.set(LAST_ASKED.get() == Some(self.slot.begin));
        let clock = SystemClock::new();
        loop {
            let time_left = timeout.saturating_sub(clock.now());
            let polled = self.slot.poll(|| Sleeper::Thread(current()));
            match polled {
                Poll::Ready(Some(outcome)) => return Ok(outcome),
                Poll::Pending if !time_left.is_zero() => park_timeout(time_left),
                Poll::Pending | Poll::Ready(None) => return Err(StillPending { ticket: self }),
            }
        }
    }

    /// Records that this thread has proposed the command of this ticket. Returns whether the thread will probably wait
    /// for the outcome at once, because it did so the last time.
    pub(crate) fn record_request_start(&self) -> bool {
        LAST_ASKED.set(Some(self.slot.begin));
        WAITS_AT_ONCE.take()
    }

    /// Returns whether the outcome has arrived. This stays true after it was taken.
    pub(crate) fn is_done(&self) -> bool {
        self.slot.is_settled()
    }

    /// Takes the outcome if it has arrived. It can be taken only once.
    pub fn try_take(&mut self) -> Option<Outcome<T>> {
        self.slot.state.lock().take()
    }

    /// Calls `callback` with the outcome. If that has arrived already, this thread calls it now. Otherwise a thread of
    /// the node calls it later, so it must be short. It is not called if the outcome was [taken](Self::try_take)
    /// before.
    pub fn on_done(self, callback: impl FnOnce(Outcome<T>) + Send + 'static) {
        let mut state = self.slot.state.lock();
        match state.take() {
            Some(outcome) => {
                drop(state);
                callback(outcome);
            }
            None if matches!(*state, State::Taken) => {}
            None => *state = State::Called(Box::new(callback)),
        }
    }
}

impl<T> Future for Ticket<T> {
    type Output = Outcome<T>;

    /// After the outcome was taken, the future stays pending for ever.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome<T>> {
        match self.slot.poll(|| Sleeper::Task(context.waker().clone())) {
            Poll::Ready(Some(outcome)) => Poll::Ready(outcome),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

impl<T> State<T> {
    fn take(&mut self) -> Option<Outcome<T>> {
        match std::mem::replace(self, Self::Taken) {
            Self::Done(outcome) => Some(outcome),
            other @ (Self::Waiting | Self::Awaited(_) | Self::Called(_) | Self::Taken) => {
                *self = other;
                None
            }
        }
    }
}

impl<T> Slot<T> {
    fn new(state: State<T>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(state), begin: SystemClock::new() })
    }

    /// Returns a slot that passes its outcome to `callback`, for a client without a ticket.
    pub(crate) fn with_callback(callback: impl FnOnce(Outcome<T>) + Send + 'static) -> Arc<Self> {
        Self::new(State::Called(Box::new(callback)))
    }

    /// Returns the time between the client's request and `now`.
    pub(crate) fn age(&self, now: &SystemClock) -> Duration {
        now.since(&self.begin)
    }

    /// Returns whether there is an outcome, or was one.
    fn is_settled(&self) -> bool {
        matches!(*self.state.lock(), State::Done(_) | State::Taken)
    }

    /// Takes the outcome, or returns `None` if it was taken before. If there is no outcome yet, records which thread or
    /// task to wake.
    fn poll(&self, sleeper: impl FnOnce() -> Sleeper) -> Poll<Option<Outcome<T>>> {
        let mut state = self.state.lock();
        match state.take() {
            Some(outcome) => Poll::Ready(Some(outcome)),
            None if matches!(*state, State::Taken) => Poll::Ready(None),
            None => {
                *state = State::Awaited(sleeper());
                Poll::Pending
            }
        }
    }

    /// Stores the outcome, or passes it to the callback.
    pub(crate) fn fill(&self, outcome: Outcome<T>) -> WakeUp {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Taken) {
            State::Called(callback) => {
                drop(state);
                call(callback, outcome);
                WakeUp::NOOP
            }
            State::Awaited(sleeper) => {
                *state = State::Done(outcome);
                WakeUp(Some(sleeper))
            }
            State::Waiting | State::Done(_) | State::Taken => {
                *state = State::Done(outcome);
                WakeUp::NOOP
            }
        }
    }
}

impl WakeUp {
    /// Wakes no client.
    pub(crate) const NOOP: Self = Self(None);

    /// Returns whether a thread or a task has to be woken.
    pub(crate) fn is_due(&self) -> bool {
        self.0.is_some()
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        match self.0.take() {
            Some(Sleeper::Thread(thread)) => thread.unpark(),
            Some(Sleeper::Task(waker)) => call(|()| waker.wake(), ()),
            None => {}
        }
    }
}

impl<T> fmt::Debug for Ticket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("is_done", &self.slot.is_settled()).finish()
    }
}
