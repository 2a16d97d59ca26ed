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
/// The request has been sent when you get this value. What happens if you do not wait, or drop it, depends on
/// the request:
///
/// | request | while you do not wait | if you drop this |
/// |---|---|---|
/// | [`call_async`](super::Group::call_async) | It is repeated if necessary, and its reply is stored here | It takes effect once or not at all |
/// | a read | It is not repeated | Its result is discarded |
/// | an operation | It continues | It continues |
#[must_use = "only this tells the result"]
pub struct Pending<T, E = CallError>(Box<dyn Waitable<T, E>>);

/// A request in progress. Threads and tasks wait for it in different ways, because a thread can decide better
/// whether another attempt fits into its timeout.
pub(crate) trait Waitable<T, E>: Send {
    fn wait(&mut self, timeout: Duration) -> Result<T, E>;
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, E>>;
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
