//! Threads, like [`std::thread`]. There are no scoped threads, because a simulated thread cannot borrow from
//! another.

use std::{
    hint, io,
    num::NonZeroUsize,
    panic::{AssertUnwindSafe, catch_unwind},
    thread as real,
    time::Duration,
};

pub use std::thread::Result;

use super::{
    Instant,
    channel::{Receiver, bounded},
    simulated,
};

/// A handle for joining a thread. Dropping it detaches the thread.
#[derive(Debug)]
pub struct JoinHandle<T> {
    thread: Thread,
    end: End<T>,
}

/// Joins a thread on drop, like the end of a [`std::thread::scope`].
#[derive(Debug)]
pub struct JoinGuard<T>(Option<JoinHandle<T>>);

#[derive(Debug)]
enum End<T> {
    Real(real::JoinHandle<T>),
    Simulated(Receiver<Result<T>>),
}

/// A handle for unparking a thread.
#[derive(Clone, Debug)]
pub struct Thread(RealOrSimulated<real::Thread>);

/// Identifies a thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadId(RealOrSimulated<real::ThreadId>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RealOrSimulated<T> {
    Real(T),
    Simulated(u64),
}

/// Spawns a thread. Its name appears in debuggers and panic messages.
///
/// # Errors
/// Fails if the operating system cannot create the thread.
pub fn spawn<T: Send + 'static>(
    name: impl Into<String>,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    // Box the closure, so that `spawn_boxed` is monomorphized per result type rather than per closure.
    spawn_boxed(name.into(), Box::new(body))
}

fn spawn_boxed<T: Send + 'static>(
    name: String,
    body: Box<dyn FnOnce() -> T + Send>,
) -> io::Result<JoinHandle<T>> {
    let Some(env) = simulated() else {
        let handle = real::Builder::new().name(name).spawn(body)?;
        return Ok(JoinHandle {
            thread: Thread(RealOrSimulated::Real(handle.thread().clone())),
            end: End::Real(handle),
        });
    };
    let (sender, result) = bounded(1);
    let id = env.spawn(name, Box::new(move || drop(sender.send(catch_unwind(AssertUnwindSafe(body))))))?;
    Ok(JoinHandle { thread: Thread(RealOrSimulated::Simulated(id)), end: End::Simulated(result) })
}

impl<T> JoinHandle<T> {
    /// Waits for the thread to finish and returns its result.
    ///
    /// # Errors
    /// Returns the panic payload if the thread panicked.
    pub fn join(self) -> Result<T> {
        match self.end {
            End::Real(handle) => handle.join(),
            End::Simulated(result) => result.recv().unwrap_or_else(|never_ran| Err(Box::new(never_ran))),
        }
    }

    /// Returns the thread.
    #[must_use]
    pub fn thread(&self) -> &Thread {
        &self.thread
    }
}

impl<T> JoinGuard<T> {
    pub fn new(handle: JoinHandle<T>) -> Self {
        Self(Some(handle))
    }

    /// Waits for the thread to finish and returns its result, or `None` if it panicked.
    pub fn join(mut self) -> Option<T> {
        self.0.take()?.join().ok()
    }
}

impl<T> Drop for JoinGuard<T> {
    fn drop(&mut self) {
        let _ended = self.0.take().map(JoinHandle::join);
    }
}

impl Thread {
    /// Returns the thread's ID.
    #[must_use]
    pub fn id(&self) -> ThreadId {
        ThreadId(match &self.0 {
            RealOrSimulated::Real(thread) => RealOrSimulated::Real(thread.id()),
            RealOrSimulated::Simulated(id) => RealOrSimulated::Simulated(*id),
        })
    }

    /// Makes the thread's current or next call to [`park_timeout`] return.
    pub fn unpark(&self) {
        match (&self.0, simulated()) {
            (RealOrSimulated::Real(thread), _) => thread.unpark(),
            (RealOrSimulated::Simulated(id), Some(env)) => env.unpark(*id),
            (RealOrSimulated::Simulated(_), None) => {}
        }
    }
}

/// Returns the current thread.
#[must_use]
pub fn current() -> Thread {
    Thread(match simulated() {
        Some(env) => RealOrSimulated::Simulated(env.current_thread()),
        None => RealOrSimulated::Real(real::current()),
    })
}

/// Blocks for at least `duration`.
pub fn sleep(duration: Duration) {
    match simulated() {
        Some(env) => env.sleep(duration),
        None => real::sleep(duration),
    }
}

/// Blocks until the thread is [unparked](Thread::unpark) or `timeout` elapses. Spurious wakeups are possible.
pub fn park_timeout(timeout: Duration) {
    match simulated() {
        Some(env) => env.park(Some(timeout)),
        None => real::park_timeout(timeout),
    }
}

/// Polls `is_ready` for up to `timeout` without giving up the CPU, and returns its last result. A simulated thread polls only
/// once, because no other thread can run meanwhile.
pub fn spin_until(timeout: Duration, is_ready: impl Fn() -> bool) -> bool {
    let begin = Instant::now();
    while !is_ready() {
        if simulated().is_some() || begin.elapsed() >= timeout {
            return false;
        }
        hint::spin_loop();
    }
    true
}

/// Returns whether the running thread is unwinding because of a panic.
#[must_use]
pub fn panicking() -> bool {
    real::panicking() && simulated().is_none_or(|env| env.panicking())
}

/// Returns the number of CPUs available to this process.
///
/// # Errors
/// Fails if the operating system does not report the CPU count.
pub fn available_parallelism() -> io::Result<NonZeroUsize> {
    match simulated() {
        Some(env) => Ok(NonZeroUsize::new(env.processors()).unwrap_or(NonZeroUsize::MIN)),
        None => real::available_parallelism(),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn spinning_ends_when_ready_or_at_the_timeout() {
        let polls = Cell::new(0);
        let is_third_poll = || {
            polls.set(polls.get() + 1);
            polls.get() == 3
        };
        assert!(spin_until(Duration::MAX, is_third_poll));
        assert!(!spin_until(Duration::from_micros(1), || false));
    }
}
