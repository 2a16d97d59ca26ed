//! Wakes threads that wait for a change of a node's published status.

use std::{ops::ControlFlow, time::Duration};

use crate::sync::{Condvar, Mutex};

/// A condition variable for changes of the data that a node publishes. The data themselves are stored elsewhere.
#[derive(Default)]
pub struct Notifier {
    /// A thread holds this from its check until it waits. Otherwise it could miss a change in between.
    looking: Mutex<()>,
    came: Condvar,
}

impl Notifier {
    /// Wakes all threads that wait. Call this after the change has been published.
    pub fn tell(&self) {
        drop(self.looking.lock());
        self.came.notify_all();
    }

    /// Calls `look` until it breaks with a result. Calls it at once, after each change, and after the duration that it
    /// has returned.
    pub fn wait_for<T>(&self, mut look: impl FnMut() -> ControlFlow<T, Duration>) -> T {
        let mut looking = self.looking.lock();
        loop {
            match look() {
                ControlFlow::Break(found) => return found,
                ControlFlow::Continue(timeout) => drop(self.came.wait_for(&mut looking, timeout)),
            }
        }
    }
}
