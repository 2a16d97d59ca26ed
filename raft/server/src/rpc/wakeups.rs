//! Wakes an [I/O thread](super::io_thread) when requests on its connections can make progress.
//!
//! The applier wakes that thread even for a lone response. Writing the response itself gains nothing on idle cores,
//! and makes single reads a quarter slower on a busy host.

use std::{sync::Arc, task::Waker};

use crate::{
    env::{net::PollWaker, sync::Mutex},
    task::waker_of,
};

/// An I/O thread's list of woken connections.
pub(super) struct Wakeups {
    connections: Mutex<Vec<usize>>,
    thread: PollWaker,
}

impl Wakeups {
    pub(super) fn new(thread: PollWaker) -> Self {
        Self { connections: Mutex::default(), thread }
    }

    pub(super) fn waker(self: &Arc<Self>, connection: usize) -> Waker {
        let wakeups = Arc::clone(self);
        waker_of(move || {
            let mut connections = wakeups.connections.lock();
            connections.push(connection);
            // Only the first entry needs to wake the thread, which then drains the whole list.
            if connections.len() == 1 {
                drop(connections);
                wakeups.wake_thread();
            }
        })
    }

    /// Moves the connections that were woken since the last call to `connections`.
    pub(super) fn take(&self, connections: &mut Vec<usize>) {
        connections.append(&mut self.connections.lock());
    }

    pub(super) fn wake_thread(&self) {
        // This fails only if the thread has exited, which is harmless.
        let _ended = self.thread.wake();
    }
}
