//! A channel into a node's main loop that needs little memory while it is empty.
//!
//! The channels of `crossbeam` allocate memory for 31 items when the first one is sent, and keep it. In a server with
//! thousands of idle nodes, this would be most of the memory. The loop empties this channel in one step, so senders
//! rarely have to wait for its lock.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    env::{
        channel::TrySendError,
        sync::{AtomicUsize, Mutex, Ordering},
    },
    util::push_exact::PushExact as _,
};

/// The sending end. Clones send into the same channel.
pub(crate) struct Sender<T>(Arc<Channel<T>>);

/// The receiving end, which the loop owns. When it is dropped, nothing can be sent any more.
pub(crate) struct Receiver<T> {
    channel: Arc<Channel<T>>,
    /// Items that were taken out of the channel, and are returned next.
    taken: VecDeque<T>,
}

struct Channel<T> {
    state: Mutex<State<T>>,
    /// The number of items in the state, readable without the lock.
    waiting: AtomicUsize,
    /// The number of items that the loop has taken out and not processed yet.
    taken: AtomicUsize,
}

struct State<T> {
    items: VecDeque<T>,
    is_closed: bool,
}

pub(crate) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let state = Mutex::new(State { items: VecDeque::new(), is_closed: false });
    let channel = Arc::new(Channel { state, waiting: AtomicUsize::new(0), taken: AtomicUsize::new(0) });
    (Sender(Arc::clone(&channel)), Receiver { channel, taken: VecDeque::new() })
}

impl<T> Sender<T> {
    /// Sends `item`, unless `max` items are waiting.
    pub(crate) fn send(&self, item: T, max: usize) -> Result<(), TrySendError<T>> {
        let mut state = self.0.state.lock();
        if state.is_closed {
            return Err(TrySendError::Disconnected(item));
        }
        if state.items.len() + self.0.taken.load(Ordering::Relaxed) >= max {
            return Err(TrySendError::Full(item));
        }
        state.items.push_exact(item);
        self.0.waiting.store(state.items.len(), Ordering::Release);
        Ok(())
    }

    /// Returns the number of waiting items.
    pub(crate) fn len(&self) -> usize {
        self.0.waiting.load(Ordering::Relaxed) + self.0.taken.load(Ordering::Relaxed)
    }

    /// Closes the channel to new items. The loop can still take those that are in it.
    pub(crate) fn close(&self) {
        self.0.state.lock().is_closed = true;
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Receiver<T> {
    /// Takes the oldest item. Never blocks.
    pub(crate) fn take(&mut self) -> Option<T> {
        if self.taken.is_empty() {
            if self.channel.waiting.load(Ordering::Acquire) == 0 {
                return None;
            }
            let mut state = self.channel.state.lock();
            // Swap the two queues, so that their memory is reused.
            std::mem::swap(&mut state.items, &mut self.taken);
            self.channel.waiting.store(0, Ordering::Relaxed);
        }
        let item = self.taken.pop_front();
        self.channel.taken.store(self.taken.len(), Ordering::Relaxed);
        item
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.taken.is_empty() && self.channel.waiting.load(Ordering::Acquire) == 0
    }

    /// Frees the memory that is reserved for the next items.
    pub(crate) fn shrink(&mut self) {
        if self.taken.is_empty() {
            self.taken = VecDeque::new();
            self.channel.state.lock().items.shrink_to_fit();
        }
    }

    /// Returns the number of items for which memory is reserved.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.taken.capacity() + self.channel.state.lock().items.capacity()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.channel.state.lock();
        state.is_closed = true;
        let left = std::mem::take(&mut state.items);
        drop(state);
        // Drop this after the lock is released, because it may call callbacks of clients.
        drop(left);
    }
}
