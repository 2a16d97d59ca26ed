//! Wakes a [desk](super::desk) when the node has answered requests of its visitors.

use std::{
    sync::Arc,
    task::{Wake, Waker},
};

use crate::env::{net::PollWaker, sync::Mutex};

/// The connections of one desk that have received an answer.
///
/// A desk polls the node's tickets as futures. Their waker adds the connection to this list, and wakes the desk. The
/// node calls the wakers of a batch one after the other. So usually the first of them wakes the desk, which then finds
/// all others in the list.
pub(super) struct Answered {
    /// The numbers of the connections.
    connections: Mutex<Vec<usize>>,
    desk: PollWaker,
}

/// The waker of one connection.
struct Caller {
    connection: usize,
    answered: Arc<Answered>,
}

impl Answered {
    pub(super) fn new(desk: PollWaker) -> Self {
        Self { connections: Mutex::default(), desk }
    }

    /// Returns the waker for the answers to this connection.
    pub(super) fn waker(self: &Arc<Self>, connection: usize) -> Waker {
        Arc::new(Caller { connection, answered: Arc::clone(self) }).into()
    }

    /// Moves the connections that have received an answer since the last call to `connections`.
    pub(super) fn take(&self, connections: &mut Vec<usize>) {
        connections.append(&mut self.connections.lock());
    }

    /// Wakes the desk's thread.
    pub(super) fn wake_desk(&self) {
        // This fails only if the desk has ended, which needs no handling.
        let _ended = self.desk.wake();
    }

    fn add(&self, connection: usize) {
        let is_first = {
            let mut connections = self.connections.lock();
            connections.push(connection);
            connections.len() == 1
        };
        // Only the first one must wake the desk, which then takes all.
        if is_first {
            self.wake_desk();
        }
    }
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.answered.add(self.connection);
    }
}
