//! The pending result of an in-flight request.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use crate::{client::error::CallError, task::retry_spawn};

/// The pending result of a command, a read or an [operation](crate::admin::Operation), returned by the
/// `*_async` methods.
///
/// Block on the result with [`wait`](Self::wait), or await it as a future on any executor. The future has no
/// timeout; use your executor's if you need one.
///
/// The request makes progress whether or not you wait for it. The exception is a read closure when there is
/// no local replica: that closure runs on the waiting thread. **Dropping a `Pending` may cancel the
/// request**:
///
/// | request | while the `Pending` is alive | after it is dropped |
/// |---|---|---|
/// | [`call_async`](crate::Group::call_async) | Sent and retried; the reply is stored here | Not retried, and never sent if 1,024 commands are ahead of it or an [ordered](crate::Group::ordered) handle still holds it, so it takes effect at most once |
/// | a read or a watch | Sent and retried; the answer is stored here | Canceled |
/// | an operation | Continues | Continues |
#[must_use = "dropping a `Pending` may cancel the request; wait for its result"]
pub struct Pending<T, E = CallError>(Box<dyn Waitable<T, E>>);

/// An in-flight request. Blocking waits are separate from polling because they have a timeout, and can use it
/// to decide whether there is time for another attempt.
pub trait Waitable<T, E>: Send {
    /// See [`Pending::wait`].
    ///
    /// # Errors
    /// The request's error.
    fn wait(&mut self, timeout: Duration) -> Result<T, E>;

    /// See [`Future::poll`].
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, E>>;
}

/// A request that failed before it was sent.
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

    /// Waits up to `timeout` for the result. A panic in a read closure is propagated to this thread.
    ///
    /// # Errors
    /// The request's error, or an error explaining why there was no result within `timeout`. You can wait
    /// again after a timeout. Waiting again on a rejected command retries it only if that keeps it in
    /// order: its handle must not have submitted a later command, nor a later read if it is ordered. It still takes
    /// effect at most once. A reply is returned only once; later calls fail with [`CallError::AlreadyReturned`].
    pub fn wait(&mut self, timeout: Duration) -> Result<T, E> {
        // Without the timer thread, this wait still ends at its timeout.
        retry_spawn();
        self.0.wait(timeout)
    }
}

impl<T, E> Future for Pending<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = self.get_mut().0.poll(context);
        if result.is_pending() && !retry_spawn() {
            // Without the timer thread, nothing would retry the request or wake this task.
            context.waker().wake_by_ref();
        }
        result
    }
}

impl<T, E> fmt::Debug for Pending<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
