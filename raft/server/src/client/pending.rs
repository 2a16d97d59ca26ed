//! The result of a request that is in progress.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use crate::client::CallError;

/// The result of a command, a read or an [operation](crate::admin::Operation) that is in progress. The
/// methods whose names end with `_async` return it.
///
/// A thread can [wait](Self::wait) for it, or a task can await it as a future, with any executor. The future
/// has no timeout. If you need one, use that of your executor.
///
/// The request does not depend on your waiting for it, except that a closure without a replica in this
/// process runs on the thread that waits. **Dropping this cancels what was not sent**:
///
/// | request | while you keep this | if you drop this |
/// |---|---|---|
/// | [`call_async`](super::Group::call_async) | It is sent and repeated, and its reply is stored here | It is not sent again, and not at all if 1,024 commands are before it. So it takes effect once or never |
/// | a read or a watch | It is sent and repeated, and its answer is stored here | It is cancelled |
/// | an operation | It continues | It continues |
#[must_use = "dropping this cancels a command or a read that was not sent yet: keep it, and wait for it"]
pub struct Pending<T, E = CallError>(Box<dyn Waitable<T, E>>);

/// A request in progress. Threads and tasks wait for it in different ways, because a thread can decide better
/// whether another attempt fits into its timeout.
pub(crate) trait Waitable<T, E>: Send {
    fn wait(&mut self, timeout: Duration) -> Result<T, E>;
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, E>>;
}

/// A request that has failed before it was sent.
impl<T> Waitable<T, CallError> for CallError {
    fn wait(&mut self, _timeout: Duration) -> Result<T, CallError> {
        Err(self.clone())
    }

    fn poll(&mut self, _context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        Poll::Ready(Err(self.clone()))
    }
}

impl<T, E> Pending<T, E> {
    pub(crate) fn new(progress: impl Waitable<T, E> + 'static) -> Self {
        Self(Box::new(progress))
    }

    /// Waits for the result, at most for `timeout`. If a closure that reads the state has panicked, the panic
    /// continues on this thread.
    ///
    /// # Errors
    /// The error of the request, or one that says why there was no result within `timeout`. You can wait
    /// again after a timeout. You can also wait again for a command that was refused, which sends it again.
    /// It still takes effect only once. A reply is returned only once: after that, the error is
    /// [`CallError::AlreadyReturned`].
    pub fn wait(&mut self, timeout: Duration) -> Result<T, E> {
        self.0.wait(timeout)
    }
}

impl<T, E> Future for Pending<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().0.poll(context)
    }
}

impl<T, E> fmt::Debug for Pending<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
