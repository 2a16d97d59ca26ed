//! Wakes an [I/O thread](super::io_thread) when requests of its connections can continue.

use std::{sync::Arc, task::Waker};

use crate::{
    env::{net::PollWaker, sync::Mutex},
    task::waker_of,
};

/// The requests of one I/O thread that were woken.
///
/// The thread polls the node's tickets as futures. Their waker adds the request to this list, and wakes the
/// thread. The node calls the wakers of a batch one after the other. So usually the first of them wakes the
/// thread, which then finds all others in the list.
pub(super) struct Wakeups {
    /// The number of each request's connection, and its own number there.
    requests: Mutex<Vec<(usize, u64)>>,
    thread: PollWaker,
}

impl Wakeups {
    pub(super) fn new(thread: PollWaker) -> Self {
        Self { requests: Mutex::default(), thread }
    }

    pub(super) fn waker(self: &Arc<Self>, connection: usize, request: u64) -> Waker {
        let wakeups = Arc::clone(self);
        waker_of(move || {
            let mut requests = wakeups.requests.lock();
            requests.push((connection, request));
            // Only the first one must wake the thread, which then takes all.
            if requests.len() == 1 {
                drop(requests);
                wakeups.wake_thread();
            }
        })
    }

    /// Moves the requests that were woken since the last call to `requests`.
    pub(super) fn take(&self, requests: &mut Vec<(usize, u64)>) {
        requests.append(&mut self.requests.lock());
    }

    pub(super) fn wake_thread(&self) {
        // This fails only if the thread has ended, which needs no handling.
        let _ended = self.thread.wake();
    }
}
