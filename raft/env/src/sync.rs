//! Locks and condition variables, mirroring the `parking_lot` API.
//!
//! `tests/models/threads/` recompiles parts of the library against its own version of this module, which
//! explores every thread interleaving.

use std::time::Duration;

pub use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

use super::{Instant, simulated, thread};

/// A lock that is not poisoned by a panic.
#[derive(Default, Debug)]
pub struct Mutex<T: ?Sized>(parking_lot::Mutex<T>);

/// A reader-writer lock. Readers queue behind a waiting writer, so recursive read locking can deadlock.
#[derive(Default, Debug)]
pub struct RwLock<T: ?Sized> {
    /// Held by a waiting writer. Simulated threads never block in `inner`, so without this lock readers could
    /// overtake the writer.
    queue: Mutex<()>,
    inner: parking_lot::RwLock<T>,
}

/// A condition variable.
#[derive(Default, Debug)]
pub struct Condvar(parking_lot::Condvar);

/// On a simulated thread, waits until a lock is free, so that acquiring it does not block the OS thread. No
/// other thread can acquire it first, because simulated threads switch only when they block.
#[cold]
fn wait_if_simulated(is_free: &dyn Fn() -> bool) {
    if let Some(env) = simulated()
        && !is_free()
    {
        env.wait_for_lock(is_free);
    }
}

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }
}

impl<T: ?Sized> Mutex<T> {
    /// Acquires the lock, blocking until it is available.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        if let Some(guard) = self.0.try_lock() {
            return guard;
        }
        wait_if_simulated(&|| !self.0.is_locked());
        self.0.lock()
    }

    /// Attempts to acquire the lock without blocking.
    #[inline]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

/// Releases the lock while `body` runs. Use this instead of `MutexGuard::unlocked`, which can block the real
/// thread.
pub fn unlocked<T: ?Sized, R>(guard: &mut MutexGuard<'_, T>, body: impl FnOnce() -> R) -> R {
    /// On drop, waits until the lock is free. A drop guard is needed because the lock is reacquired even if
    /// `body` unwinds.
    struct Relock<'a>(&'a dyn Fn() -> bool);

    impl Drop for Relock<'_> {
        fn drop(&mut self) {
            wait_if_simulated(self.0);
        }
    }

    let mutex = MutexGuard::mutex(guard);
    MutexGuard::unlocked(guard, || {
        let _relock = Relock(&|| !mutex.is_locked());
        body()
    })
}

impl<T> RwLock<T> {
    /// Creates an unlocked reader-writer lock.
    pub const fn new(value: T) -> Self {
        Self { queue: Mutex::new(()), inner: parking_lot::RwLock::new(value) }
    }
}

impl<T: ?Sized> RwLock<T> {
    /// Acquires a read lock, blocking until there is no writer.
    #[inline]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        if !self.queue.0.is_locked()
            && let Some(guard) = self.inner.try_read()
        {
            return guard;
        }
        wait_if_simulated(&|| !self.queue.0.is_locked() && !self.inner.is_locked_exclusive());
        self.inner.read()
    }

    /// Acquires the write lock, blocking until it is available.
    #[inline]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        if let Some(guard) = self.inner.try_write() {
            return guard;
        }
        let _queued = self.queue.lock();
        wait_if_simulated(&|| !self.inner.is_locked());
        self.inner.write()
    }
}

impl Condvar {
    /// Creates a condition variable.
    #[must_use]
    pub const fn new() -> Self {
        Self(parking_lot::Condvar::new())
    }

    fn key(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Wakes one waiting thread.
    #[inline]
    pub fn notify_one(&self) {
        match simulated() {
            Some(env) => env.wake(self.key(), 1),
            None => {
                self.0.notify_one();
            }
        }
    }

    /// Wakes all waiting threads.
    #[inline]
    pub fn notify_all(&self) {
        match simulated() {
            Some(env) => env.wake(self.key(), usize::MAX),
            None => {
                self.0.notify_all();
            }
        }
    }

    /// Releases the lock and blocks until notified, then reacquires it.
    pub fn wait<T: ?Sized>(&self, guard: &mut MutexGuard<'_, T>) {
        match simulated() {
            Some(env) => {
                unlocked(guard, || env.wait(self.key(), None));
            }
            None => self.0.wait(guard),
        }
    }

    /// Releases the lock until notified or until `timeout` elapses. Returns whether the wait timed out.
    pub fn wait_for<T: ?Sized>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> bool {
        match simulated() {
            Some(env) => !unlocked(guard, || env.wait(self.key(), Some(timeout))),
            None => self.0.wait_for(guard, timeout).timed_out(),
        }
    }

    /// Blocks while `condition` holds, for up to `timeout`. Returns whether the wait timed out.
    pub fn wait_while_for<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) -> bool {
        let start = Instant::now();
        while condition(guard) {
            if self.wait_for(guard, timeout.saturating_sub(start.elapsed())) {
                return true;
            }
        }
        false
    }
}

/// A condition variable for idle threads. Such threads may still be waiting shortly after the application has
/// dropped its last handle.
///
/// A [`Condvar`] is unsuitable because it links its waiting threads into a global table. The child of a
/// `fork` would inherit these links without the threads, and its own threads could then miss their wakeups.
#[derive(Default)]
pub struct IdleThreads(Mutex<Vec<thread::Thread>>);

impl IdleThreads {
    /// Wakes one waiting thread.
    pub fn notify_one(&self) {
        if let Some(thread) = self.0.lock().pop() {
            thread.unpark();
        }
    }

    /// Releases the lock and blocks while `condition` holds, for up to `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        condition: impl Fn(&T) -> bool,
        timeout: Duration,
    ) {
        let end = Instant::now() + timeout;
        while condition(guard) && Instant::now() < end {
            self.0.lock().push(thread::current());
            unlocked(guard, || thread::park_timeout(end - Instant::now()));
            self.0.lock().retain(|idle| idle.id() != thread::current().id());
        }
    }
}
