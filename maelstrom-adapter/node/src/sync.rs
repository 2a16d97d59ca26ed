//! Lock helpers that ignore poisoning. This is safe because the protected data stays consistent even after a
//! panic.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn wait<'a, T>(wakeup: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
    wakeup.wait(guard).unwrap_or_else(PoisonError::into_inner)
}

/// Like [`wait`], but with a timeout.
pub(crate) fn wait_for<'a, T>(
    wakeup: &Condvar,
    guard: MutexGuard<'a, T>,
    timeout: Duration,
) -> MutexGuard<'a, T> {
    wakeup.wait_timeout(guard, timeout).unwrap_or_else(PoisonError::into_inner).0
}
