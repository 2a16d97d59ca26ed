//! Measures the heap usage of simulated processes. This needs a global allocator, which a library must not
//! impose on its users, so nothing is measured until a test [installs](install) one.

use std::sync::OnceLock;

/// The interface of a global allocator that counts the allocations of each thread.
#[derive(Clone, Copy, Debug)]
pub struct Counter {
    /// Calls a function, and returns the resulting heap growth in bytes.
    pub measure: fn(&mut dyn FnMut()) -> i64,
    /// Calls a function without counting its allocations.
    pub opt_out: fn(&mut dyn FnMut()),
}

static COUNTER: OnceLock<Counter> = OnceLock::new();

/// Sets the counter for all simulations in this process. Later calls have no effect.
pub fn install(counter: Counter) {
    COUNTER.get_or_init(|| counter);
}

/// Runs `body` and returns the resulting heap growth in bytes.
pub(super) fn growth(mut body: impl FnMut()) -> i64 {
    let Some(counter) = COUNTER.get() else {
        body();
        return 0;
    };
    (counter.measure)(&mut body)
}

/// Runs `body` without charging its allocations to the running process. `body` must not block.
pub fn uncounted<T>(body: impl FnOnce() -> T) -> T {
    let Some(counter) = COUNTER.get() else { return body() };
    let mut body = Some(body);
    let mut result = None;
    (counter.opt_out)(&mut || result = body.take().map(|body| body()));
    #[expect(clippy::expect_used, reason = "`opt_out` calls its argument")]
    result.expect("the body has run")
}
