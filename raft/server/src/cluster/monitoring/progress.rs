//! Measures how long a counter has been stalled or lagging behind another.

use std::time::Duration;

/// Timing information for a watchdog check.
#[derive(Clone, Copy)]
pub(super) struct CheckTime {
    /// How long the watchdog has been running.
    pub(super) now: Duration,
    /// The time without progress after which work counts as stalled.
    pub(super) stall_time: Duration,
}

/// Watches a counter that must change while there is work to do.
#[derive(Clone, Copy, Default)]
pub(super) struct StallTimer(Option<(u64, Duration)>);

impl StallTimer {
    /// Records the counter, or `None` if there is no work. Returns how long it has been unchanged, once that
    /// reaches the stall time.
    pub(super) fn observe(&mut self, counter: Option<u64>, time: CheckTime) -> Option<Duration> {
        if self.0.map(|(known, _)| known) != counter {
            self.0 = counter.map(|counter| (counter, time.now));
        }
        self.0.map(|(_, since)| time.now.saturating_sub(since)).filter(|lasted| *lasted >= time.stall_time)
    }
}

/// Watches an index that must keep up with another. For example, a follower's last index must keep up with
/// the leader's commit index.
///
/// Lag is measured in time, because an entry count says little: a thousand entries may take a millisecond,
/// while a single one may never arrive.
#[derive(Clone, Copy, Default)]
pub(super) struct LagTimer {
    /// The index to reach, which was the latest one at time `since`.
    target: u64,
    since: Duration,
    pub(super) is_late: bool,
}

impl LagTimer {
    /// Returns whether `index` is late, meaning that it has not reached its target within the stall time. It
    /// stays late until it reaches a later target in time, or catches up with `latest`.
    pub(super) fn observe(&mut self, index: u64, latest: u64, time: CheckTime) -> bool {
        let is_overdue = time.now.saturating_sub(self.since) >= time.stall_time;
        if index < self.target.min(latest) {
            self.is_late |= is_overdue;
        } else {
            *self = Self {
                target: latest,
                since: time.now,
                is_late: self.is_late && is_overdue && index < latest,
            };
        }
        self.is_late
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> CheckTime {
        CheckTime { now: Duration::from_secs(second), stall_time: Duration::from_secs(5) }
    }

    /// Simulates a minute in which the latest index grows by 1,000 per second. Returns the seconds at which
    /// `index` is late.
    fn late(index: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut lag = LagTimer::default();
        (1..60).filter(|second| lag.observe(index(*second), second * 1_000, at(*second))).collect()
    }

    #[test]
    fn follower_is_late_if_stalled_or_too_slow_but_not_if_slightly_behind() {
        assert_eq!(late(|second| (second - 1) * 1_000), [0; 0]);
        assert_eq!(late(|_| 0), Vec::from_iter(6..60));
        assert_eq!(
            late(|second| second * 100),
            Vec::from_iter(6..60),
            "the follower advances, but too slowly"
        );
    }

    #[test]
    fn follower_is_late_until_nearly_caught_up() {
        let late = late(|second| (second.saturating_sub(20) * 3_000).min(second * 1_000));
        assert_eq!(late, Vec::from_iter(6..29), "at 29 s it is two seconds behind");
    }

    #[test]
    fn stall_timer_runs_only_while_there_is_work() {
        let mut timer = StallTimer::default();
        let seen = [(0, None), (10, Some(1)), (14, Some(1)), (16, Some(1)), (17, Some(2)), (30, None)];
        let lasted =
            seen.map(|(second, counter)| timer.observe(counter, at(second)).map(|lasted| lasted.as_secs()));
        assert_eq!(lasted, [None, None, None, Some(6), None, None]);
    }
}
