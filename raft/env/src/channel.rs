//! Channels between threads, mirroring the `crossbeam_channel` API.
//!
//! A crossbeam channel holds the messages, but threads wait on a [`Notifier`], which the simulator can schedule.
//! crossbeam's blocking `send` and `recv` yield several times before they park, and on a busy host each yield gives a
//! whole time slice to another process. Its `Select` parks immediately, but is woken under a lock that it needs next, so
//! it often blocks again.
//!
//! The model tests in `tests/models/threads/` explore the thread interleavings of this code.

use std::{fmt, ops::ControlFlow, sync::Arc, time::Duration};

pub use crossbeam_channel::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};

use crate::{Instant, util::notifier::Notifier};

/// The sending end of a channel.
#[derive(Debug)]
pub struct Sender<T> {
    messages: crossbeam_channel::Sender<T>,
    signal: Signal,
}

/// The receiving end of a channel.
#[derive(Debug)]
pub struct Receiver<T> {
    messages: crossbeam_channel::Receiver<T>,
    signal: Signal,
}

/// Wakes the threads that are blocked on either end of a channel. Each end declares it last, so that the threads that its
/// drop wakes find the channel disconnected.
#[derive(Clone, Default)]
struct Signal(Arc<Notifier>);

impl Drop for Signal {
    fn drop(&mut self) {
        self.0.notify();
    }
}

impl fmt::Debug for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signal").finish_non_exhaustive()
    }
}

/// Creates a channel that holds up to `capacity` messages, but at least one.
#[must_use]
pub fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    wrap(crossbeam_channel::bounded(capacity.max(1)))
}

/// Creates a channel with unlimited capacity.
#[must_use]
pub fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    wrap(crossbeam_channel::unbounded())
}

fn wrap<T>(ends: (crossbeam_channel::Sender<T>, crossbeam_channel::Receiver<T>)) -> (Sender<T>, Receiver<T>) {
    let signal = Signal::default();
    (Sender { messages: ends.0, signal: signal.clone() }, Receiver { messages: ends.1, signal })
}

impl<T> Sender<T> {
    /// Sends `message`, blocking while the channel is full.
    ///
    /// # Errors
    /// Returns the message if all receivers have been dropped.
    pub fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.send_without_wakeup(message)?;
        self.wake_receiver();
        Ok(())
    }

    /// Wakes the receiver for the messages that were [sent without a wakeup](Self::send_without_wakeup).
    pub fn wake_receiver(&self) {
        self.signal.0.notify();
    }

    /// Like [`send`](Self::send), but lets a waiting receiver sleep. It finds the message after the next `send`, or when
    /// its timeout expires.
    ///
    /// # Errors
    /// Returns the message if all receivers have been dropped.
    pub fn send_without_wakeup(&self, message: T) -> Result<(), SendError<T>> {
        let mut unsent = match self.messages.try_send(message) {
            Ok(()) => return Ok(()),
            Err(error) => Some(error.into_inner()),
        };
        self.signal.0.wait_for(|| match unsent.take().map(|message| self.messages.try_send(message)) {
            Some(Err(TrySendError::Full(message))) => {
                unsent = Some(message);
                ControlFlow::Continue(Duration::MAX)
            }
            Some(Err(TrySendError::Disconnected(message))) => ControlFlow::Break(Err(SendError(message))),
            Some(Ok(())) | None => ControlFlow::Break(Ok(())),
        })
    }

    /// Sends `message` without blocking.
    ///
    /// # Errors
    /// Returns the message if the channel is full or all receivers have been dropped.
    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        self.messages.try_send(message)?;
        self.signal.0.notify();
        Ok(())
    }
}

impl<T> Receiver<T> {
    /// Waits for a message.
    ///
    /// # Errors
    /// Fails if the channel is empty and all senders have been dropped.
    pub fn recv(&self) -> Result<T, RecvError> {
        self.recv_timeout(Duration::MAX).map_err(|_| RecvError)
    }

    /// Waits up to `timeout` for a message.
    ///
    /// # Errors
    /// Fails on timeout, or if the channel is empty and all senders have been dropped.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        if let Ok(message) = self.try_recv() {
            return Ok(message);
        }
        let start = Instant::now();
        let message = self.signal.0.wait_for(|| match self.messages.try_recv() {
            Ok(message) => ControlFlow::Break(Ok(message)),
            Err(TryRecvError::Disconnected) => ControlFlow::Break(Err(RecvTimeoutError::Disconnected)),
            Err(TryRecvError::Empty) => match timeout.saturating_sub(start.elapsed()) {
                Duration::ZERO => ControlFlow::Break(Err(RecvTimeoutError::Timeout)),
                time_left => ControlFlow::Continue(time_left),
            },
        })?;
        self.wake_senders();
        Ok(message)
    }

    /// Receives a message without blocking.
    ///
    /// # Errors
    /// Fails if the channel is empty.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        let message = self.messages.try_recv()?;
        self.wake_senders();
        Ok(message)
    }

    /// Wakes any senders that are waiting for room.
    fn wake_senders(&self) {
        if self.messages.capacity().is_some() {
            self.signal.0.notify();
        }
    }

    /// Returns a blocking iterator that yields messages until all senders have been dropped.
    pub fn iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.recv().ok())
    }

    /// Returns a non-blocking iterator that yields messages until the channel is empty.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.try_recv().ok())
    }

    /// Returns the number of messages in the channel.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Returns whether the channel holds no message.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { messages: self.messages.clone(), signal: self.signal.clone() }
    }
}
