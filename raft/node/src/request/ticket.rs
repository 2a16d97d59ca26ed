//! The two ends of a request: the client's [`Ticket`], and the [`Completion`] through which the node resolves
//! it.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::outcome::{Outcome, RejectionReason, UnknownReason};
use crate::{
    env::{
        Instant,
        sync::Mutex,
        thread::{Thread, current, park_timeout},
        thread_role::ThreadRole,
    },
    util::panics::call,
};

/// The future outcome of a command or a query.
///
/// The client can wait for it, poll it, await it as a future, or set a callback. Dropping the ticket does not
/// cancel the command.
///
/// When a batch of commands is applied, all its tickets are completed before any thread is woken. A thread
/// with many commands in flight should therefore wait for the oldest one, then [take](Self::try_take) all
/// outcomes that have arrived.
#[must_use = "the command may be rejected, which only the ticket reports"]
pub struct Ticket<T> {
    slot: Arc<Slot<T>>,
    /// The thread role of the applier that handles the request, if known. Used to detect deadlocks in `wait`.
    applier: ThreadRole,
}

/// The error returned when a request has no outcome yet. Contains the ticket, so that the caller can wait
/// again.
#[derive(thiserror::Error)]
#[error("the request is still pending, so its outcome is unknown; wait on the ticket again")]
pub struct StillPending<T> {
    /// The pending ticket.
    pub ticket: Ticket<T>,
}

quorate_consensus::debug_with_message!(StillPending<T>);

/// Tells a client the outcome of its request.
///
/// Every client gets an outcome. If a completion is dropped, for example because a thread panicked, its
/// client is told that the node has stopped.
pub struct Completion<T> {
    /// `None` once the outcome is delivered.
    slot: Option<Arc<Slot<T>>>,
    /// Whether the request may take effect.
    is_in_doubt: bool,
}

/// Holds the outcome until the client takes it.
type Slot<T> = Mutex<State<T>>;

/// A guard that wakes the waiting client when dropped.
pub struct WakeUp(Option<Sleeper>);

enum Sleeper {
    Thread(Thread),
    Task(Waker),
}

type Callback<T> = Box<dyn FnOnce(Outcome<T>) + Send>;

enum State<T> {
    /// No outcome yet. Holds the thread or task to wake, if any.
    Waiting(Option<Sleeper>),
    Called(Callback<T>),
    Done(Outcome<T>),
    Taken,
}

impl<T> Ticket<T> {
    /// Returns a ticket for a request that was rejected before it reached a node.
    pub fn rejected(reason: RejectionReason) -> Self {
        let (completion, ticket) = Completion::ticket();
        completion.complete(Outcome::rejected(reason, None));
        ticket
    }

    /// Waits up to `timeout` for the outcome.
    ///
    /// # Errors
    /// Returns [`StillPending`] on timeout. The command may still be applied later. The error is returned
    /// immediately if the outcome was already [taken](Self::try_take), or if waiting would deadlock: inside
    /// one of the node's state machine methods or inside a [callback](Self::on_done).
    pub fn wait(self, timeout: Duration) -> Result<Outcome<T>, StillPending<T>> {
        let begin = Instant::now();
        let timeout = if self.applier.needs_this_thread() { Duration::ZERO } else { timeout };
        loop {
            let time_left = timeout.saturating_sub(begin.elapsed());
            let polled = poll(&self.slot, || Sleeper::Thread(current()));
            match polled {
                Poll::Ready(Some(outcome)) => return Ok(outcome),
                Poll::Pending if !time_left.is_zero() => park_timeout(time_left),
                Poll::Pending | Poll::Ready(None) => return Err(StillPending { ticket: self }),
            }
        }
    }

    /// Takes the outcome if it has arrived. It can be taken only once.
    pub fn try_take(&mut self) -> Option<Outcome<T>> {
        self.slot.lock().take()
    }

    /// Calls `callback` with the outcome. If the outcome has already arrived, the callback runs immediately
    /// on this thread. Otherwise it runs later on one of the node's threads, so it must be short and must not
    /// block. It is never called if the outcome was already [taken](Self::try_take).
    pub fn on_done(self, callback: impl FnOnce(Outcome<T>) + Send + 'static) {
        let mut state = self.slot.lock();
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

    /// Once the outcome has been taken, the future stays pending forever.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome<T>> {
        match poll(&self.slot, || Sleeper::Task(context.waker().clone())) {
            Poll::Ready(Some(outcome)) => Poll::Ready(outcome),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

impl<T> Completion<T> {
    /// Creates a completion and its ticket.
    pub fn ticket() -> (Self, Ticket<T>) {
        Self::ticket_of(ThreadRole::None)
    }

    /// Like [`ticket`](Self::ticket), but records the thread role of the node's applier, so that the ticket
    /// can detect a wait that would deadlock.
    pub(crate) fn ticket_of(applier: ThreadRole) -> (Self, Ticket<T>) {
        let slot = Arc::new(Slot::new(State::Waiting(None)));
        (Self { slot: Some(Arc::clone(&slot)), is_in_doubt: false }, Ticket { slot, applier })
    }

    /// Returns whether the ticket has been dropped.
    pub fn is_abandoned(&self) -> bool {
        self.slot.as_ref().is_none_or(|slot| Arc::strong_count(slot) == 1)
    }

    /// Records that the request may take effect from now on. If the completion is dropped after this, the
    /// outcome is unknown.
    pub fn mark_in_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Tells the client the outcome.
    pub fn complete(self, outcome: Outcome<T>) {
        drop(self.fill(outcome));
    }

    /// Like [`complete`](Self::complete), but a waiting client is woken only when the returned `WakeUp` is
    /// dropped.
    pub fn fill(mut self, outcome: Outcome<T>) -> WakeUp {
        self.slot.take().map_or(WakeUp::NOOP, |slot| fill(&slot, outcome))
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        drop(self.slot.take().map(|slot| fill(&slot, stopped(self.is_in_doubt))));
    }
}

/// Returns the outcome of a request whose node has stopped.
pub(super) const fn stopped<T>(is_in_doubt: bool) -> Outcome<T> {
    if is_in_doubt {
        Outcome::Unknown(UnknownReason::Stopped)
    } else {
        Outcome::rejected(RejectionReason::Stopped, None)
    }
}

impl<T> State<T> {
    fn take(&mut self) -> Option<Outcome<T>> {
        match std::mem::replace(self, Self::Taken) {
            Self::Done(outcome) => Some(outcome),
            other @ (Self::Waiting(_) | Self::Called(_) | Self::Taken) => {
                *self = other;
                None
            }
        }
    }
}

/// Takes the outcome, or returns `None` if it was taken before. If there is no outcome yet, records which
/// thread or task to wake.
fn poll<T>(slot: &Slot<T>, sleeper: impl FnOnce() -> Sleeper) -> Poll<Option<Outcome<T>>> {
    let mut state = slot.lock();
    if let State::Waiting(waiting) = &mut *state {
        *waiting = Some(sleeper());
        return Poll::Pending;
    }
    Poll::Ready(state.take())
}

/// Stores the outcome, or passes it to the callback.
fn fill<T>(slot: &Slot<T>, outcome: Outcome<T>) -> WakeUp {
    let mut state = slot.lock();
    if let State::Waiting(sleeper) = &mut *state {
        let wake_up = WakeUp(sleeper.take());
        *state = State::Done(outcome);
        return wake_up;
    }
    // A slot is filled only once, so the only remaining case is a callback.
    if let State::Called(callback) = std::mem::replace(&mut *state, State::Taken) {
        drop(state);
        call(callback, outcome);
    }
    WakeUp::NOOP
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
        let is_done = matches!(*self.slot.lock(), State::Done(_) | State::Taken);
        f.debug_struct("Ticket").field("is_done", &is_done).finish()
    }
}
