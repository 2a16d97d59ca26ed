//! Helpers that wait for expected events.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use quorate_env::thread::{self, Thread};
use quorate_node::{Outcome, Ticket};
pub use quorate_simulated_os::os::{Instant, sleep};

use super::simulation::try_os;

pub const MILLISECOND: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);

/// The simulated time in which a healthy cluster does anything that a test asks of it.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for tests in real time. It allows for a busy machine.
pub const REAL_TIMEOUT: Duration = Duration::from_secs(180);

/// Returns [`TIMEOUT`] in a simulation, and otherwise [`REAL_TIMEOUT`].
pub fn timeout() -> Duration {
    try_os().map_or(REAL_TIMEOUT, |_| TIMEOUT)
}

/// Calls `attempt` until it returns a value. The test fails if that takes longer than `limit`.
#[track_caller]
pub fn within<T>(limit: Duration, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(start.elapsed() < limit, "waited for {limit:?} until {what}");
        sleep(5 * MILLISECOND);
    }
}

/// Like [`within`], with the usual [`timeout`].
#[track_caller]
pub fn eventually<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    within(timeout(), what, attempt)
}

/// Waits until `is_so` returns true.
#[track_caller]
pub fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    eventually(what, || is_so().then_some(()));
}

/// Waits for the outcome of a command or a query.
pub fn outcome<T>(ticket: Ticket<T>) -> Outcome<T> {
    ticket.wait(timeout()).unwrap_or_else(|pending| panic!("{pending}"))
}

/// Runs `body` on a new thread, and returns a closure that joins it.
pub fn spawn<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> impl FnOnce() -> T {
    let thread = thread::spawn("test".to_owned(), body).unwrap();
    move || thread.join().unwrap()
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future without an async runtime. The test fails if the future does not wake this thread in time.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let (mut future, start) = (pin!(future), Instant::now());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        thread::park_timeout(timeout());
        assert!(start.elapsed() < timeout(), "the future has not finished");
    }
}

#[track_caller]
pub fn assert_contains(text: &(impl ToString + ?Sized), part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[track_caller]
pub fn assert_between(time: Duration, min: Duration, max: Duration) {
    assert!((min..=max).contains(&time), "{time:?} is not between {min:?} and {max:?}");
}

/// Runs `action`, and checks how long it takes.
#[track_caller]
pub fn takes<T>(time: std::ops::Range<Duration>, action: impl FnOnce() -> T) -> T {
    let (start, result) = (Instant::now(), action());
    assert_between(start.elapsed(), time.start, time.end);
    result
}

/// Waits until `is_so` returns true, and checks how long that takes.
#[track_caller]
pub fn becomes_true(after: std::ops::Range<Duration>, what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    within(after.end + TIMEOUT, what, || is_so().then_some(()));
    assert_between(start.elapsed(), after.start, after.end);
}
