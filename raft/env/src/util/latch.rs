//! A signal for the end of work that other threads do.

use std::{sync::Arc, time::Duration};

use crate::sync::{Condvar, Mutex};

/// Held by the work. Dropping it signals the end.
pub struct LatchGuard(Arc<End>);

/// Held by the thread that waits for the end.
pub struct Ended(Arc<End>);

#[derive(Default)]
struct End {
    has_come: Mutex<bool>,
    news: Condvar,
}

impl LatchGuard {
    pub fn new() -> (Self, Ended) {
        let end = Arc::<End>::default();
        (Self(Arc::clone(&end)), Ended(end))
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        *self.0.has_come.lock() = true;
        self.0.news.notify_all();
    }
}

impl Ended {
    /// Waits for the end, at most for `timeout`. Returns whether the work has ended.
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut has_come = self.0.has_come.lock();
        let _timed_out = self.0.news.wait_while_for(&mut has_come, |has_come| !*has_come, timeout);
        *has_come
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn the_end_is_when_the_other_side_is_dropped() {
        let (alive, ended) = LatchGuard::new();
        assert!(!ended.wait(Duration::ZERO));
        let thread = thread::spawn(move || drop(alive));
        assert!(ended.wait(Duration::from_secs(60)));
        assert!(ended.wait(Duration::ZERO), "it has come for good");
        thread.join().unwrap();
    }
}
