//! Locks that ignore poisoning. A panic does no harm here, because the protected data is always consistent.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn wait<'a, T>(news: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
    news.wait(guard).unwrap_or_else(PoisonError::into_inner)
}

/// Does the same as [`wait`], but not longer than `timeout`.
pub(crate) fn wait_for<'a, T>(
    news: &Condvar,
    guard: MutexGuard<'a, T>,
    timeout: Duration,
) -> MutexGuard<'a, T> {
    news.wait_timeout(guard, timeout).unwrap_or_else(PoisonError::into_inner).0
}
