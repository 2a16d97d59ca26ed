//! A channel for a single value. The receiver can block, poll, await it as a future, or set a callback.
//!
//! Other oneshot channels block on the operating system's threads, which the simulator cannot schedule. They
//! also cannot [defer a wakeup](Sender::send_deferred).

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::panics::call;
use crate::{
    Instant,
    sync::Mutex,
    thread::{Thread, current, park_timeout},
};

/// Creates a channel.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let slot = Arc::new(Mutex::new(State::Waiting(None)));
    (Sender(Some(Arc::clone(&slot))), Receiver(slot))
}

/// The sending half. Dropping it without sending closes the channel.
pub struct Sender<T>(Option<Arc<Mutex<State<T>>>>);

/// The receiving half. It yields `None` if the sender was dropped, or if the value was already received.
#[must_use]
pub struct Receiver<T>(Arc<Mutex<State<T>>>);

/// A guard that wakes a waiting receiver when dropped.
pub struct WakeUp(Option<Sleeper>);

enum State<T> {
    /// Nothing was sent yet. Holds the thread or task to wake, if any.
    Waiting(Option<Sleeper>),
    /// Nothing was sent yet, and the receiver was replaced by a callback.
    Callback(Box<dyn FnOnce(Option<T>) + Send>),
    /// The sender is gone. Holds the value until it is received.
    Done(Option<T>),
}

enum Sleeper {
    Thread(Thread),
    Task(Waker),
}

impl<T> Sender<T> {
    /// Sends the value, and wakes the receiver.
    pub fn send(self, value: T) {
        drop(self.send_deferred(value));
    }

    /// Sends the value, but wakes the receiver only when the result is dropped. A thread that waits on many
    /// channels can thus be woken once for all of them.
    pub fn send_deferred(mut self, value: T) -> WakeUp {
        self.finish(Some(value))
    }

    /// Returns whether the receiver was dropped, without leaving a callback.
    pub fn is_abandoned(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|slot| Arc::strong_count(slot) == 1 && !matches!(*slot.lock(), State::Callback(_)))
    }

    /// Stores the value, or passes it to the callback. Only the first call has an effect.
    fn finish(&mut self, value: Option<T>) -> WakeUp {
        let Some(slot) = self.0.take() else { return WakeUp::NOOP };
        let mut state = slot.lock();
        match mem::replace(&mut *state, State::Done(None)) {
            State::Waiting(sleeper) => {
                *state = State::Done(value);
                WakeUp(sleeper)
            }
            State::Callback(callback) => {
                drop(state);
                call(callback, value);
                WakeUp::NOOP
            }
            State::Done(_) => WakeUp::NOOP,
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        drop(self.finish(None));
    }
}

impl<T> Receiver<T> {
    /// Receives without blocking.
    pub fn try_recv(&mut self) -> Poll<Option<T>> {
        match &mut *self.0.lock() {
            State::Done(value) => Poll::Ready(value.take()),
            State::Waiting(_) | State::Callback(_) => Poll::Pending,
        }
    }

    /// Blocks for up to `timeout`.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Poll<Option<T>> {
        let begin = Instant::now();
        loop {
            let time_left = timeout.saturating_sub(begin.elapsed());
            let polled = self.poll_with(|| Sleeper::Thread(current()));
            if polled.is_ready() || time_left.is_zero() {
                return polled;
            }
            park_timeout(time_left);
        }
    }

    /// Calls `callback` with the result: on this thread if the sender is already gone, and otherwise on the
    /// sender's thread.
    pub fn on_done(self, callback: impl FnOnce(Option<T>) + Send + 'static) {
        let mut state = self.0.lock();
        if let State::Done(value) = &mut *state {
            let value = value.take();
            drop(state);
            callback(value);
        } else {
            *state = State::Callback(Box::new(callback));
        }
    }

    /// Returns whether the sender has sent its value or was dropped.
    pub fn is_done(&self) -> bool {
        matches!(*self.0.lock(), State::Done(_))
    }

    /// Receives, or records which thread or task to wake.
    fn poll_with(&self, sleeper: impl FnOnce() -> Sleeper) -> Poll<Option<T>> {
        let mut state = self.0.lock();
        if let State::Done(value) = &mut *state {
            return Poll::Ready(value.take());
        }
        *state = State::Waiting(Some(sleeper()));
        Poll::Pending
    }
}

impl<T> Future for Receiver<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.poll_with(|| Sleeper::Task(context.waker().clone()))
    }
}

impl WakeUp {
    /// Wakes no receiver.
    pub const NOOP: Self = Self(None);

    /// Returns whether a thread or a task has to be woken.
    pub const fn is_due(&self) -> bool {
        self.0.is_some()
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        match self.0.take() {
            Some(Sleeper::Thread(thread)) => thread.unpark(),
            Some(Sleeper::Task(waker)) => call(Waker::wake, waker),
            None => {}
        }
    }
}
