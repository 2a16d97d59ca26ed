//! Avoids waking the main loop for an applier report that nothing is waiting for.
//!
//! The applier replies to clients itself, so most of its reports only advance the applied index. Such a report goes into the
//! channel without a wakeup. The loop receives it before it handles any later event or tick, so it never acts on an
//! outdated index.
//!
//! The model tests in `tests/models/threads/` explore the thread interleavings of this code.

use crate::env::{channel::Sender, sync::Mutex};

/// Whether a node's loop must be woken for the applier's routine reports.
#[derive(Default)]
pub(crate) struct LazyWakeup {
    is_awaited: Mutex<bool>,
}

impl LazyWakeup {
    /// Sets whether reports wake the loop. The loop must check its channel after this call and before it sleeps.
    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        *self.is_awaited.lock() = is_awaited;
    }

    /// Sends `report`, and wakes the loop only if it awaits one.
    pub(crate) fn send<T>(&self, to_loop: &Sender<T>, report: T) {
        // Hold the lock while sending, so that a loop that starts to wait afterwards finds the report.
        let is_awaited = self.is_awaited.lock();
        let _has_ended = if *is_awaited { to_loop.send(report) } else { to_loop.send_without_wakeup(report) };
    }
}
