//! The interface of a server to its surroundings: the other servers, and time.
//!
//! The code that creates a cluster, joins one, and maintains its membership consists of `async` functions that use
//! [`Surroundings`]: see `lobby`, `keeper` and `operator`. In a program, each of them has a thread that blocks
//! ([`block_on`]). The simulator runs the same functions for many servers in one thread, with a simulated clock.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use super::{
    asking::{AskError, ask},
    protocol::{Answer, Request},
};
use crate::{
    env::{
        thread::{self, Thread},
        unix_millis,
    },
    runtime::{Clock as _, SystemClock},
    sessions::Pause,
    transport::TcpOptions,
};

/// The maximum difference of the clocks when a server creates or joins a cluster. Clocks that are set by NTP differ
/// much less.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(3600);

/// A boxed future.
pub type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The surroundings of a server: the other servers, and time.
pub(crate) trait Surroundings: Send + Sync {
    /// Sends a request to the server at `address`, and waits for the answer at most for `patience`.
    fn ask<'a>(
        &'a self,
        address: &'a str,
        request: &'a Request,
        patience: Duration,
    ) -> Later<'a, Result<Answer, AskError>>;

    /// Returns a future that is ready after `length`.
    fn pause(&self, length: Duration) -> Later<'static, ()>;

    /// Returns the time since some fixed moment.
    fn now(&self) -> Duration;

    /// Returns the time of this machine's clock, in milliseconds since 1970.
    fn clock_ms(&self) -> u64;
}

/// The real network and the real time.
pub(crate) struct World {
    tcp: TcpOptions,
    /// The id of this server's cluster, if it belongs to one. Requests are not sent to servers of other clusters.
    cluster: Option<u64>,
    clock: SystemClock,
}

impl World {
    pub(crate) fn new(tcp: TcpOptions, cluster: Option<u64>) -> Self {
        Self { tcp, cluster, clock: SystemClock::new() }
    }
}

impl Surroundings for World {
    /// Blocks the thread that polls the future. That thread has no other work.
    fn ask<'a>(
        &'a self,
        address: &'a str,
        request: &'a Request,
        patience: Duration,
    ) -> Later<'a, Result<Answer, AskError>> {
        Box::pin(async move { ask(address, &self.tcp, self.cluster, request, patience) })
    }

    fn pause(&self, length: Duration) -> Later<'static, ()> {
        Box::pin(Pause::new(length))
    }

    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn clock_ms(&self) -> u64 {
        unix_millis()
    }
}

/// Returns the difference of two clocks if it is too large. The epochs of fencing tokens begin with the date, so a
/// server whose date is far ahead could give out tokens that those of a restored cluster do not exceed.
pub(crate) fn are_apart(one_ms: u64, other_ms: u64) -> Option<Duration> {
    Some(Duration::from_millis(one_ms.abs_diff(other_ms))).filter(|apart| *apart > CLOCKS_APART_MAX)
}

/// Waits for `future`, at most for `patience`.
pub(crate) async fn within<T>(
    surroundings: &dyn Surroundings,
    patience: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    until(surroundings.pause(patience), future).await
}

/// Waits for `future`, at most until `end` is ready.
pub(crate) async fn until<T>(end: impl Future<Output = ()>, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut end) = (pin!(future), pin!(end));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => end.as_mut().poll(context).map(|()| None),
    })
    .await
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

/// Like [`block_on`], but returns `None` after `timeout`.
pub(crate) fn block_on_timeout<F: Future>(future: F, timeout: Duration) -> Option<F::Output> {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let (waker, clock) = (Waker::from(Arc::new(Unpark(thread::current()))), SystemClock::new());
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return Some(output),
            Poll::Pending => thread::park_timeout(timeout.checked_sub(clock.now())?),
        }
    }
}
