//! Per-machine clocks with drift.

use std::time::Duration;

/// The monotonic clock of a machine. It can drift, jump forward, and stop.
#[derive(Clone)]
pub(super) struct Clock {
    /// Drift in parts per million. -1,000,000 stops the clock.
    rate: i32,
    /// The true (drift-free) simulated time at which `rate` was last set.
    since: Duration,
    /// The clock's reading at `since`, plus any later jumps.
    shown: Duration,
}

const MILLION: i128 = 1_000_000;

impl Clock {
    pub(super) fn new(rate: i32) -> Self {
        Self { rate, since: Duration::ZERO, shown: Duration::ZERO }
    }

    /// Returns the clock's reading at true time `now`. Readings never decrease.
    pub(super) fn shows(&self, now: Duration) -> Duration {
        if self.rate == 0 {
            return self.shown.saturating_add(now.saturating_sub(self.since));
        }
        let passed =
            i128::try_from((now.saturating_sub(self.since)).as_nanos()).unwrap_or(i128::MAX / MILLION);
        let counted = passed * (MILLION + i128::from(self.rate)).max(0) / MILLION;
        self.shown + Duration::from_nanos(u64::try_from(counted).unwrap_or(u64::MAX))
    }

    /// Returns how much true time must pass for this clock to advance by `duration`, or `None` if the clock
    /// is stopped.
    pub(super) fn until_counted(&self, duration: Duration) -> Option<Duration> {
        let rate = MILLION + i128::from(self.rate);
        if rate <= 0 {
            return None;
        }
        let nanoseconds = i128::try_from(duration.as_nanos()).ok()? * MILLION;
        // Round up, so that timers never fire early.
        let true_nanoseconds = (nanoseconds + rate - 1) / rate + 1;
        Some(Duration::from_nanos(u64::try_from(true_nanoseconds).ok()?))
    }

    /// Returns the drift in parts per million.
    pub(super) fn rate(&self) -> i32 {
        self.rate
    }

    /// Changes the rate from `now` on.
    pub(super) fn set_rate(&mut self, now: Duration, rate: i32) {
        self.shown = self.shows(now);
        self.since = now;
        self.rate = rate;
    }

    /// Makes the clock jump forward.
    pub(super) fn jump(&mut self, by: Duration) {
        self.shown += by;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn clock_follows_its_drift_rate_and_jumps() {
        let mut clock = Clock::new(100_000);
        assert_eq!(clock.shows(SECOND * 10), SECOND * 11);
        clock.set_rate(SECOND * 10, -1_000_000);
        assert_eq!(clock.shows(SECOND * 50), SECOND * 11);
        clock.jump(SECOND);
        clock.set_rate(SECOND * 50, 0);
        assert_eq!(clock.shows(SECOND * 51), SECOND * 13);
    }

    #[test]
    fn until_counted_is_never_too_early_at_any_drift_rate() {
        for rate in [-999_999, -300_000, 1, 0, 7, 250_000] {
            let clock = Clock::new(rate);
            let until = clock.until_counted(Duration::from_millis(50)).unwrap();
            assert!(clock.shows(until) >= Duration::from_millis(50), "rate {rate}");
        }
        assert_eq!(Clock::new(-1_000_000).until_counted(SECOND), None);
    }
}
