//! The time for which the applier works before it reports, and before its thread does other work.

use std::{sync::atomic::Ordering, time::Duration};

use super::activity::Activity;
use crate::env::Instant;

/// Reading the clock would noticeably slow down calls that take less than this.
const CHEAP_CALL: Duration = Duration::from_nanos(250);

/// While calls are that cheap, the clock is read only once for this number of them.
const CHEAP_CALLS_PER_READING: u32 = 16;

/// A time slice for calls of the state machine. A call cannot be interrupted, so the last one may exceed the
/// slice.
pub(super) struct TimeSlice {
    begin: Instant,
    length: Duration,
    /// The last reading of the clock.
    used: Duration,
    /// The number of calls since that reading.
    calls: u32,
    /// The number of calls after which the next reading is due.
    calls_per_reading: u32,
}

impl TimeSlice {
    /// Begins a slice now.
    pub(super) fn new(length: Duration) -> Self {
        Self { begin: Instant::now(), length, used: Duration::ZERO, calls: 0, calls_per_reading: 1 }
    }

    /// Records the end of a call. A node that stops cannot wait for many slow calls that follow cheap ones.
    pub(super) fn end_call(&mut self, activity: &Activity) {
        self.calls += 1;
        if self.calls < self.calls_per_reading && !activity.is_stopping.load(Ordering::Relaxed) {
            return;
        }
        let used = self.begin.elapsed();
        let are_cheap = used.saturating_sub(self.used) < CHEAP_CALL * self.calls;
        self.calls_per_reading = if are_cheap { (2 * self.calls).min(CHEAP_CALLS_PER_READING) } else { 1 };
        self.used = used;
        self.calls = 0;
    }

    /// Returns whether the slice is used up. It never is before the first call, so there is always progress.
    pub(super) fn is_over(&self) -> bool {
        self.used > self.length
    }
}
