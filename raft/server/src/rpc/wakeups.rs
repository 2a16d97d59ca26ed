//! Wakes an [I/O thread](super::io_thread) when requests of its connections can continue.

use std::{sync::Arc, task::Waker};

use crate::{
    env::{net::PollWaker, sync::Mutex},
    task::waker_of,
};

/// The connections of one I/O thread that were woken.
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
            // Only the first one must wake the thread, which then takes all.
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
        // This fails only if the thread has ended, which needs no handling.
        let _ended = self.thread.wake();
    }
}
