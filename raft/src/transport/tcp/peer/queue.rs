//! The queue of messages for one peer, and the decision which thread sends them. Because of the queue, a slow peer delays
//! neither the node nor the other peers.
//!
//! `tests/exploration/threads/` tries every order in which threads can execute this.

use std::{collections::VecDeque, time::Duration};

use crate::{
    env::sync::{Condvar, Mutex},
    transport::tcp::deadline::Deadline,
};

/// A message in the queue.
pub(crate) trait Item {
    /// Returns the approximate size of the message in memory.
    fn bytes(&self) -> usize;

    /// Returns whether the queue may drop the message to make room.
    fn may_be_dropped(&self) -> bool;
}

/// A bounded queue of messages for one peer. When it is full, the oldest messages are dropped, because newer Raft
/// messages replace older ones.
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    /// Signalled when there are messages to send, when the connection has ended, or when the peer is closed.
    changed: Condvar,
    max_messages: usize,
    max_bytes: usize,
}

struct State<T> {
    waiting: VecDeque<T>,
    bytes: usize,
    /// Whether the peer's thread has something to do.
    is_delegated: bool,
    /// Whether the connection has ended.
    is_interrupted: bool,
    /// Whether the next attempt to connect should not wait.
    is_hurried: bool,
    is_closed: bool,
}

/// Why a wait for messages has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Woken {
    Messages,
    Time,
    Interruption,
}

impl<T: Item> Queue<T> {
    pub(crate) fn new(max_messages: usize, max_bytes: usize) -> Self {
        let state = State {
            waiting: VecDeque::new(),
            bytes: 0,
            is_delegated: false,
            is_interrupted: false,
            is_hurried: false,
            is_closed: false,
        };
        Self { state: Mutex::new(state), changed: Condvar::new(), max_messages, max_bytes }
    }

    /// Adds a message without waking the peer's thread. Returns the older messages that were dropped to make room. The
    /// new one is always kept.
    pub(crate) fn push(&self, queued: T) -> Vec<T> {
        let mut state = self.state.lock();
        if state.is_closed {
            return vec![queued];
        }
        state.bytes += queued.bytes();
        state.waiting.push_back(queued);
        let mut dropped = Vec::new();
        while state.waiting.len() > self.max_messages
            || (state.bytes > self.max_bytes && state.waiting.len() > 1)
        {
            let oldest = state.waiting.iter().position(T::may_be_dropped);
            let Some(oldest) = oldest.and_then(|oldest| state.waiting.remove(oldest)) else { break };
            state.bytes -= oldest.bytes();
            dropped.push(oldest);
        }
        dropped
    }

    /// Has the waiting messages sent. If possible, this thread does that with `write`, which must not block and returns
    /// whether everything was written. Otherwise the peer's thread sends the rest.
    ///
    /// A thread that writes holds the lock of `writer`, which contains the open connection.
    pub(crate) fn send<O>(&self, writer: &Mutex<Option<O>>, write: impl FnOnce(&mut O) -> bool) {
        if self.length().0 == 0 {
            return;
        }
        let is_sent = match writer.try_lock().as_deref_mut() {
            Some(Some(writer)) => write(writer),
            // Either there is no connection, or another thread is writing and may have missed the new messages.
            None | Some(None) => false,
        };
        if !is_sent {
            self.delegate();
        }
    }

    /// Wakes the peer's thread, to send the waiting messages or the rest of a started write.
    fn delegate(&self) {
        self.state.lock().is_delegated = true;
        self.changed.notify_one();
    }

    /// Waits until the peer's thread has something to do.
    pub(crate) fn wait(&self, deadline: Deadline) -> Woken {
        let mut state = self.state.lock();
        while !(state.is_delegated || state.is_interrupted || state.is_closed) {
            if self.changed.wait_until(&mut state, deadline.instant()) {
                return Woken::Time;
            }
        }
        if state.is_interrupted || state.is_closed {
            return Woken::Interruption;
        }
        state.is_delegated = false;
        Woken::Messages
    }

    /// Moves the oldest messages to `batch`, up to a total size of `max_bytes`, but at least one. If messages remain,
    /// the peer's thread is woken for them.
    pub(crate) fn take(&self, batch: &mut Vec<T>, max_bytes: usize) {
        let mut state = self.state.lock();
        let (mut taken, mut bytes) = (0, 0);
        let mut fits = |next: &&T| {
            let is_first = taken == 0;
            taken += next.bytes();
            is_first || taken <= max_bytes
        };
        let count = state.waiting.iter().take_while(&mut fits).count();
        for queued in state.waiting.drain(..count) {
            bytes += queued.bytes();
            batch.push(queued);
        }
        state.bytes -= bytes;
        state.is_delegated |= !state.waiting.is_empty();
    }

    /// Removes all messages and returns them.
    pub(crate) fn clear(&self) -> VecDeque<T> {
        let mut state = self.state.lock();
        state.bytes = 0;
        std::mem::take(&mut state.waiting)
    }

    /// Waits for `wait`, or until [`hurry`](Self::hurry) is called.
    pub(crate) fn pause(&self, wait: Duration) {
        let deadline = Deadline::after(wait);
        let mut state = self.state.lock();
        while !state.is_hurried && !state.is_closed && !deadline.has_passed() {
            self.changed.wait_until(&mut state, deadline.instant());
        }
        state.is_hurried = false;
    }

    /// Ends the current pause, or skips the next one.
    pub(crate) fn hurry(&self) {
        self.state.lock().is_hurried = true;
        self.changed.notify_all();
    }

    /// Ends the wait for messages, because the connection has ended.
    pub(crate) fn interrupt(&self) {
        self.state.lock().is_interrupted = true;
        self.changed.notify_all();
    }

    /// Resets the interruption when a new connection begins.
    pub(crate) fn settle(&self) {
        self.state.lock().is_interrupted = false;
    }

    /// Closes the queue. It accepts no more messages, and all waits end.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns the number of waiting messages, and their size in bytes.
    pub(crate) fn length(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.waiting.len(), state.bytes)
    }
}
