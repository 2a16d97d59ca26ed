//! Waits for something that must happen in the end.

use std::{
    thread,
    time::{Duration, Instant},
};

use quorate::node::{Outcome, Ticket};

/// How long a test waits for something that must happen. On a busy machine, this may take long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

/// Calls `attempt` until it returns a value. The test fails if that takes too long, and prints `what` it has waited for.
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(start.elapsed() < PATIENCE, "waited in vain until {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until `is_so` returns true.
pub(crate) fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    eventually(what, || is_so().then_some(()));
}

/// Waits for the outcome of a command or a query.
pub(crate) fn outcome<T>(ticket: Ticket<T>) -> Outcome<T> {
    ticket.wait(PATIENCE).unwrap_or_else(|pending| panic!("{pending}"))
}
