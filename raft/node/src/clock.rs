//! The main loop's clock and tick scheduling.

use std::time::Duration;

use crate::env::{Instant, PerProcess, sync::Mutex};

/// How many clocks of a process share an origin, so that their loops tick together. Waking an idle CPU costs more than a
/// tick, but a busy node waits for all threads that wake at once. This many take about 2 ms.
const CLOCKS_PER_ORIGIN: u32 = 64;

/// The clock of a main loop.
pub(crate) trait Clock {
    /// Returns the monotonic time since an arbitrary fixed point.
    fn now(&self) -> Duration;
}

/// The operating system's monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SystemClock {
    start: Instant,
}

/// The start of some clocks, which is set when the first of them is created.
#[derive(Default)]
struct Origin {
    start: Option<Instant>,
    clocks: u32,
}

impl SystemClock {
    pub(crate) fn new() -> Self {
        static LATEST: PerProcess<Mutex<Origin>> = PerProcess::new();
        let latest = LATEST.get();
        let mut origin = latest.lock();
        if origin.clocks == CLOCKS_PER_ORIGIN {
            *origin = Origin::default();
        }
        origin.clocks += 1;
        Self { start: *origin.start.get_or_insert_with(Instant::now) }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }
}

/// Decides when the next tick is due. Ticks are aligned to multiples of the tick interval, so nodes whose clocks
/// [share an origin](CLOCKS_PER_ORIGIN) tick together.
///
/// After a long pause, only one tick is due and the missed ones are skipped. A burst of ticks would make the
/// node consider its leader unresponsive while the leader's messages are still waiting in the queue.
pub(crate) struct Ticker {
    tick: Duration,
    next: Duration,
}

impl Ticker {
    /// Creates a ticker whose first tick is after `now`.
    pub(crate) fn new(tick: Duration, now: Duration) -> Self {
        Self { tick, next: next_tick_at(tick, now) }
    }

    /// Returns when the next tick is due.
    pub(crate) const fn next(&self) -> Duration {
        self.next
    }

    /// Returns whether at least one tick was missed, so that more time has passed than the ticks show.
    pub(crate) fn has_missed_tick(&self, now: Duration) -> bool {
        now >= self.next.saturating_add(self.tick)
    }

    /// Returns whether a tick is due. If so, the caller must process it.
    pub(crate) fn take_due(&mut self, now: Duration) -> bool {
        if now < self.next {
            return false;
        }
        // After a pause, wait at least a full interval before the next tick.
        let is_late = self.has_missed_tick(now);
        let passed = if is_late { now + self.tick - Duration::from_nanos(1) } else { now };
        self.next = next_tick_at(self.tick, passed);
        true
    }
}

/// Returns the first multiple of `tick` after `now`.
fn next_tick_at(tick: Duration, now: Duration) -> Duration {
    let tick = tick.as_nanos().max(1);
    let next = (now.as_nanos() / tick + 1) * tick;
    Duration::from_nanos(u64::try_from(next).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(50);

    #[test]
    fn ticks_do_not_drift_when_each_is_taken_late() {
        let mut ticker = Ticker::new(PERIOD, Duration::ZERO);
        let late = Duration::from_millis(7);
        for number in 1..10 {
            assert!(!ticker.take_due(PERIOD * number - Duration::from_millis(1)));
            assert!(ticker.take_due(PERIOD * number + late));
        }
        assert_eq!(ticker.next, PERIOD * 10);
    }

    #[test]
    fn ticker_skips_missed_ticks_after_pause() {
        let mut ticker = Ticker::new(PERIOD, Duration::ZERO);
        let woken = Duration::from_secs(60);
        assert!(ticker.has_missed_tick(woken));
        assert!(ticker.take_due(woken));
        assert!(!ticker.has_missed_tick(woken));
        assert!(!ticker.take_due(woken));
        assert_eq!(ticker.next, woken + PERIOD);
    }
}
