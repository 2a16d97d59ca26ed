//! Waits for requests. The same async code serves both blocking and async callers.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};

use quorate::{CallError, GroupApi, Pending, state::State};

/// A request that has had no answer for this long indicates an outage. A failover takes less.
const OUTAGE_AFTER: Duration = Duration::from_secs(5);

/// A request that outlives the timeout of a poll, so that polls of any length make progress.
pub(crate) struct Request<T> {
    pub(crate) pending: Pending<T>,
    pub(crate) sent_at: Duration,
}

/// Waits for the request in `slot`, and takes it out once it has ended. Returns `None` if there is no result yet.
pub(crate) async fn finish<S: State, T>(
    slot: &mut Option<Request<T>>,
    group: &impl GroupApi<S>,
    wait: &mut impl Wait,
    timeout: Duration,
) -> Result<Option<T>, CallError> {
    let Some(request) = slot else { return Ok(None) };
    let result = match wait.wait(&mut request.pending, timeout).await {
        Ok(value) => Ok(Some(value)),
        // The watch has found no change. If it were kept, its next short wait would look like an outage.
        Err(CallError::WaitTimedOut) => Ok(None),
        Err(error) => match poll_once(Pin::new(&mut request.pending)) {
            Poll::Ready(Ok(value)) => Ok(Some(value)),
            Poll::Ready(Err(_)) => Err(error),
            Poll::Pending if group.now().saturating_sub(request.sent_at) < OUTAGE_AFTER => return Ok(None),
            Poll::Pending => return Err(error),
        },
    };
    *slot = None;
    result
}

/// A way to wait for a request, with the contract of [`Pending::wait`].
pub(crate) trait Wait {
    async fn wait<T>(&mut self, request: &mut Pending<T>, timeout: Duration) -> Result<T, CallError>;
}

/// Blocks the thread, so its futures are ready at their first poll.
pub(crate) struct Blocking;

impl Wait for Blocking {
    async fn wait<T>(&mut self, request: &mut Pending<T>, timeout: Duration) -> Result<T, CallError> {
        request.wait(timeout)
    }
}

/// Awaits the request, and measures the timeout with an async runtime's sleep function.
pub(crate) struct Sleeping<F>(pub(crate) F);

impl<F: FnMut(Duration) -> Timer, Timer: Future> Wait for Sleeping<F> {
    async fn wait<T>(&mut self, request: &mut Pending<T>, timeout: Duration) -> Result<T, CallError> {
        let mut timer = pin!((self.0)(timeout));
        poll_fn(|context| match Pin::new(&mut *request).poll(context) {
            // The request knows why it has no result.
            Poll::Pending => timer.as_mut().poll(context).map(|_| request.wait(Duration::ZERO)),
            Poll::Ready(result) => Poll::Ready(result),
        })
        .await
    }
}

/// Polls a future without asking to be woken.
pub(crate) fn poll_once<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Runs a future that waits only through [`Blocking`].
pub(crate) fn run_blocking<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = poll_once(future.as_mut()) {
            return output;
        }
    }
}
