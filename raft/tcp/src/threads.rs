//! Spawns the transport's threads, handles their panics, and waits for them to exit.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use slog::{Logger, error};

use crate::{
    env::{
        sync::{Condvar, Mutex},
        thread::{self, ThreadId},
    },
    util::{backoff::Backoff, panics::panic_message},
};

/// All threads of one transport.
pub(super) struct Threads {
    logger: Logger,
    running: Mutex<Vec<ThreadId>>,
    /// Notified when a thread exits, and on shutdown.
    changed: Condvar,
    stopping: AtomicBool,
    pub(super) panics: AtomicU64,
}

/// Removes the current thread from the list on drop, even after a panic.
struct Running<'a>(&'a Threads);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let own = thread::current().id();
        self.0.running.lock().retain(|id| *id != own);
        self.0.changed.notify_all();
    }
}

impl Threads {
    pub(super) fn new(logger: Logger) -> Self {
        Self {
            logger,
            running: Mutex::default(),
            changed: Condvar::new(),
            stopping: AtomicBool::new(false),
            panics: AtomicU64::new(0),
        }
    }

    /// Runs `body` on a new thread called `name`. A panic is logged and counted, and terminates the thread.
    pub(super) fn spawn(
        self: &Arc<Self>,
        name: String,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let threads = Arc::clone(self);
        // Hold the lock until the thread is on the list, so that it cannot try to remove itself first.
        let mut running = self.running.lock();
        let watched = {
            let name = name.clone();
            move || {
                let _running = Running(&threads);
                threads.catch(&name, body);
            }
        };
        let thread = thread::spawn(name, watched)?;
        running.push(thread.thread().id());
        Ok(())
    }

    /// Runs `body` on a new thread called `name`, restarting it after each panic until it returns.
    pub(super) fn supervise(
        self: &Arc<Self>,
        name: String,
        mut backoff: Backoff,
        body: impl Fn() + Send + 'static,
    ) -> io::Result<()> {
        let threads = Arc::clone(self);
        self.spawn(name.clone(), move || {
            while threads.catch(&name, &body).is_none() && !threads.are_stopping() {
                threads.sleep(backoff.next());
            }
        })
    }

    /// Runs `body`. Returns `None` if it panics.
    pub(super) fn catch<T>(&self, name: &str, body: impl FnOnce() -> T) -> Option<T> {
        let payload = match catch_unwind(AssertUnwindSafe(body)) {
            Ok(value) => return Some(value),
            Err(payload) => payload,
        };
        self.panics.fetch_add(1, Ordering::Relaxed);
        error!(self.logger, "a network thread panicked; please report this bug"; "thread" => name,
            "panic" => panic_message(&*payload));
        None
    }

    /// Sleeps for `wait`, or until the transport stops.
    pub(super) fn sleep(&self, wait: Duration) {
        self.changed.wait_while_for(&mut self.running.lock(), |_| !self.are_stopping(), wait);
    }

    pub(super) fn are_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Tells all threads to stop. Returns false if this was already called.
    pub(super) fn stop(&self) -> bool {
        let was_running = !self.stopping.swap(true, Ordering::AcqRel);
        let _guard = self.running.lock();
        self.changed.notify_all();
        was_running
    }

    /// Waits up to `at_most` for all other threads to exit. Returns the number still running.
    pub(super) fn wait(&self, at_most: Duration) -> usize {
        let own = thread::current().id();

        let mut running = self.running.lock();
        let others = |running: &Vec<ThreadId>| running.iter().filter(|id| **id != own).count();
        self.changed.wait_while_for(&mut running, |running| others(running) > 0, at_most);
        others(&running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threads() -> Arc<Threads> {
        Arc::new(Threads::new(Logger::root(slog::Discard, slog::o!())))
    }

    #[test]
    fn panicking_thread_is_restarted_and_counted() {
        let threads = threads();
        let runs = Arc::new(AtomicU64::new(0));
        let backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(2), 1);
        let counted = Arc::clone(&runs);
        let body = move || assert!(counted.fetch_add(1, Ordering::Relaxed) >= 2, "the first two runs panic");
        threads.supervise("supervised".to_owned(), backoff, body).unwrap();
        assert_eq!(threads.wait(Duration::from_secs(60)), 0);
        assert_eq!((runs.load(Ordering::Relaxed), threads.panics.load(Ordering::Relaxed)), (3, 2));
    }

    #[test]
    fn wait_times_out_if_a_thread_does_not_exit() {
        let threads = threads();
        let (end, ended) = crossbeam_channel::bounded::<()>(0);
        threads.spawn("stubborn".to_owned(), move || assert!(ended.recv().is_err())).unwrap();
        assert_eq!(threads.wait(Duration::from_millis(1)), 1);
        drop(end);
        assert_eq!(threads.wait(Duration::from_secs(60)), 0);
    }

    #[test]
    fn wait_excludes_calling_thread() {
        let threads = threads();
        let own = Arc::clone(&threads);
        let (answer, answered) = crossbeam_channel::bounded(1);
        threads
            .spawn("selfish".to_owned(), move || answer.send(own.wait(Duration::from_secs(60))).unwrap())
            .unwrap();
        assert_eq!(answered.recv(), Ok(0));
    }
}
