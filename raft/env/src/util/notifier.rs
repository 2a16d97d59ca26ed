//! Wakes threads that are waiting for shared data to change.

use std::{ops::ControlFlow, time::Duration};

use crate::sync::{Condvar, Mutex};

/// A condition variable that signals changes, such as to a channel or to a node's status. The data itself is stored elsewhere.
#[derive(Default)]
pub struct Notifier {
    /// Held between checking the condition and waiting, to prevent lost wakeups.
    checking: Mutex<()>,
    changed: Condvar,
}

impl Notifier {
    /// Wakes all waiting threads. Call this after publishing the change.
    pub fn notify(&self) {
        drop(self.checking.lock());
        self.changed.notify_all();
    }

    /// Calls `check` until it returns `Break`. The first call is immediate. After `Continue(timeout)`, the
    /// next call follows a notification or that timeout, whichever comes first.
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
