//! A one-shot latch that signals the completion of work on other threads.

use std::{sync::Arc, time::Duration};

use crate::sync::{Condvar, Mutex};

/// Held while the work is in progress. Dropping it opens the latch.
pub struct LatchGuard(Arc<End>);

/// Waits for the corresponding [`LatchGuard`] to be dropped.
pub struct Latch(Arc<End>);

#[derive(Default)]
struct End {
    is_done: Mutex<bool>,
    changed: Condvar,
}

impl LatchGuard {
    pub fn new() -> (Self, Latch) {
        let end = Arc::<End>::default();
        (Self(Arc::clone(&end)), Latch(end))
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        *self.0.is_done.lock() = true;
        self.0.changed.notify_all();
    }
}

impl Latch {
    /// Waits up to `timeout` for the work to complete, and returns whether it did.
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut is_done = self.0.is_done.lock();
        let _timed_out = self.0.changed.wait_while_for(&mut is_done, |is_done| !*is_done, timeout);
        *is_done
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn latch_opens_when_its_guard_is_dropped() {
        let (alive, ended) = LatchGuard::new();
        assert!(!ended.wait(Duration::ZERO));
        let thread = thread::spawn(move || drop(alive));
        assert!(ended.wait(Duration::from_secs(60)));
        assert!(ended.wait(Duration::ZERO), "the latch must stay open");
        thread.join().unwrap();
    }
}
