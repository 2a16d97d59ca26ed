//! Wakes threads that wait for a change of a node's published status.

use std::{ops::ControlFlow, time::Duration};

use crate::sync::{Condvar, Mutex};

/// A condition variable for changes of the data that a node publishes. The data themselves are stored
/// elsewhere.
#[derive(Default)]
pub struct Notifier {
    /// A thread holds this from its check until it waits. Otherwise it could miss a change in between.
    checking: Mutex<()>,
    changed: Condvar,
}

impl Notifier {
    /// Wakes all threads that wait. Call this after the change has been published.
    pub fn notify(&self) {
        drop(self.checking.lock());
        self.changed.notify_all();
    }

    /// Calls `check` until it breaks with a result. Calls it at once, after each change, and after the
    /// duration that it has returned.
    pub fn wait_for<T>(&self, mut check: impl FnMut() -> ControlFlow<T, Duration>) -> T {
        let mut checking = self.checking.lock();
        loop {
            match check() {
                ControlFlow::Break(found) => return found,
                ControlFlow::Continue(timeout) => drop(self.changed.wait_for(&mut checking, timeout)),
            }
        }
    }
}
