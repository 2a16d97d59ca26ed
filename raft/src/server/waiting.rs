//! Reads that wait until the state satisfies a condition.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::surroundings::{Later, block_on_timeout};
use crate::{env::sync::Mutex, typed::CallError};

/// The error of the latest attempt to read the state. `None` if it was successful.
pub(super) type Trouble = Arc<Mutex<Option<CallError>>>;

/// The result of a closure that waits for a state, now or later. [`Server::query_when`](super::Server::query_when)
/// returns it.
///
/// A thread can [wait](Self::wait) for it, or a task can await it as a future, with any executor. The future has no
/// timeout. If you need one, use that of your executor.
#[must_use = "the state is read only while this is polled or waited for"]
pub struct Waiting<T> {
    search: Later<'static, Result<T, CallError>>,
    trouble: Trouble,
}

impl<T> Waiting<T> {
    pub(super) fn new(search: Later<'static, Result<T, CallError>>, trouble: Trouble) -> Self {
        Self { search, trouble }
    }

    /// Waits until the closure has returned `Some`, at most for `timeout`. If the closure panics, the panic is resumed
    /// on this thread.
    ///
    /// # Errors
    /// [`CallError::NotYet`] if the closure has returned `None` until the timeout. Any other error tells why the state
    /// could not be read.
    pub fn wait(self, timeout: Duration) -> Result<T, CallError> {
        let end = block_on_timeout(self.search, timeout);
        end.unwrap_or_else(|| Err(self.trouble.lock().take().unwrap_or(CallError::NotYet)))
    }
}

impl<T> Future for Waiting<T> {
    type Output = Result<T, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().search.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Waiting<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiting").finish_non_exhaustive()
    }
}
