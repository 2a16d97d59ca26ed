//! Limits how long the applier runs before it reports progress and yields its thread.

use std::{sync::atomic::Ordering, time::Duration};

use super::activity::Activity;
use crate::env::Instant;

/// Reading the clock would noticeably slow down calls that take less than this.
const CHEAP_CALL: Duration = Duration::from_nanos(250);

/// While calls are cheaper than [`CHEAP_CALL`], the clock is read only once per this many calls.
const CHEAP_CALLS_PER_READING: u32 = 16;

/// A time budget for state machine calls. Calls cannot be preempted, so the last one may overrun the slice.
pub(super) struct TimeSlice {
    begin: Instant,
    length: Duration,
    /// Elapsed time at the last clock reading.
    used: Duration,
    /// Number of calls since the last clock reading.
    calls: u32,
    /// Number of calls between clock readings.
    calls_per_reading: u32,
}

impl TimeSlice {
    pub(super) fn new(length: Duration) -> Self {
        Self { begin: Instant::now(), length, used: Duration::ZERO, calls: 0, calls_per_reading: 1 }
    }

    /// Records a completed call. During shutdown the clock is read after every call, so that slow calls
    /// following cheap ones cannot delay the stop.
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

    /// Returns whether the slice has expired. Always `false` before the first call, which guarantees
    /// progress.
    pub(super) fn is_over(&self) -> bool {
        self.used > self.length
    }
}
