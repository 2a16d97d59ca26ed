//! Futures without an async runtime.
//!
//! A thread runs one future with [`block_on`], or many with a [`TaskSet`]. Both poll a future only on that
//! thread, and only when it is woken; [`inline`] is the one exception.
//!
//! A task waits for a deadline or a backoff with [`sleep`]. Periodic work runs on its thread's tick instead,
//! which costs one wakeup however many tasks there are.

mod inline;
mod set;
mod timer;

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

pub(crate) use self::{
    inline::{InlineTask, spawn_inline},
    set::TaskSet,
    timer::{Sleep, TimerGuard, retry_spawn, sleep},
};
use crate::env::{Instant, thread};

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Waits up to `limit` for `future`.
pub(crate) async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    until(sleep(limit), future).await
}

/// Waits for `future`, or returns `None` if `end` completes first.
pub(crate) async fn until<T>(end: impl Future<Output = ()>, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut end = pin!(end);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => end.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// Runs the futures concurrently and passes each output to `on_output` as it arrives. Short-circuits with
/// `true` as soon as `on_output` returns `true`.
pub(crate) async fn any<T>(
    futures: impl IntoIterator<Item = impl Future<Output = T>>,
    mut on_output: impl FnMut(T) -> bool,
) -> bool {
    let mut tasks = TaskSet::new();
    for (key, future) in futures.into_iter().enumerate() {
        tasks.spawn(key, Box::pin(future));
    }
    for _ in 0..tasks.len() {
        let (_, output) = tasks.next().await;
        if on_output(output) {
            return true;
        }
    }
    false
}

/// Runs a future on this thread, which is parked while the future is pending.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Some(output) = block_on_timeout(&mut future, Duration::MAX) {
            return output;
        }
    }
}

/// Like [`block_on`], but returns `None` after `limit`.
pub(crate) fn block_on_timeout<F: Future>(future: F, limit: Duration) -> Option<F::Output> {
    let own = thread::current();
    let waker = waker_of(move || own.unpark());
    let begin = Instant::now();
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        thread::park_timeout(limit.checked_sub(begin.elapsed()).filter(|rest| !rest.is_zero())?);
    }
}

/// Returns a waker that calls `wake`.
pub(crate) fn waker_of(wake: impl Fn() + Send + Sync + 'static) -> Waker {
    struct FnWaker<F>(F);

    impl<F: Fn()> Wake for FnWaker<F> {
        fn wake(self: Arc<Self>) {
            (self.0)();
        }
    }

    Waker::from(Arc::new(FnWaker(wake)))
}

/// Runs the futures concurrently and returns their results in completion order.
pub(crate) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut results = Vec::new();
    any(futures, |result| {
        results.push(result);
        false
    })
    .await;
    results
}
