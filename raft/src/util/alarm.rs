//! Decides when to warn an operator about a problem that lasts.
//!
//! Examples are a cluster without a leader, a full disk, or a peer that refuses this node. The first warning says what
//! is wrong and what to do. It is repeated at growing intervals while the problem lasts, and one message says when the
//! problem has ended.

use std::time::Duration;

/// The time between the first warning and the second one. Each later interval is twice as long as the one before.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);

/// Some problems are visible only as single events, such as refused connections. They count as ended when there was no
/// event for this long.
const QUIET: Duration = Duration::from_secs(60);

/// Decides when to warn about one problem.
///
/// It has no clock of its own. Each call takes `now`, the time since a fixed moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarm {
    /// How long the problem must last before the first warning. A `Duration` would be twice as large.
    timeout_nanos: u64,
    /// `None` while there is nothing to remember. This saves memory, because a server may have thousands of nodes with
    /// several alarms each.
    memory: Option<Box<Memory>>,
}

#[derive(Clone, Debug, Default)]
struct Memory {
    /// When the problem began, and when it was last seen. `None` if there is no problem now.
    seen: Option<(Duration, Duration)>,
    /// Whether there was a warning since the problem began.
    has_warned: bool,
    /// The earliest time for the next warning.
    next: Duration,
    /// The last interval between two warnings.
    interval: Duration,
}

impl Alarm {
    /// Creates an alarm for a problem that is normal if it is short, such as a peer that has not started yet. The first
    /// warning comes when the problem has lasted for `timeout`.
    pub(crate) fn after(timeout: Duration) -> Self {
        Self { timeout_nanos: timeout.as_nanos().try_into().unwrap_or(u64::MAX), memory: None }
    }

    /// Records that the problem exists at `now`, and returns whether to warn. Call this regularly while the problem
    /// lasts, or for each event that shows it.
    pub(crate) fn raise(&mut self, now: Duration) -> bool {
        let memory = self.memory.get_or_insert_default();
        let (since, last) = memory.seen.get_or_insert((now, now));
        *last = now;
        if now < memory.next.max(since.saturating_add(Duration::from_nanos(self.timeout_nanos))) {
            return false;
        }
        // After a long time without warnings, begin again with the shortest interval.
        let is_news = now >= memory.next + memory.interval;
        memory.interval = if is_news { FIRST_INTERVAL } else { (2 * memory.interval).min(LONGEST_INTERVAL) };
        memory.next = now + memory.interval;
        memory.has_warned = true;
        true
    }

    /// Records that the problem has ended. If there was a warning, returns how long the problem lasted, so that the
    /// caller can log its end.
    pub(crate) fn clear(&mut self, now: Duration) -> Option<Duration> {
        let memory = self.memory.as_deref_mut()?;
        let seen = memory.seen.take();
        if !std::mem::take(&mut memory.has_warned) {
            if now >= memory.next + memory.interval {
                self.memory = None;
            }
            return None;
        }
        // If the problem comes and goes, do not warn each time.
        (memory.next, memory.interval) = (now + FIRST_INTERVAL, Duration::ZERO);
        seen.map(|(since, _)| now.saturating_sub(since))
    }

    /// Does the same as [`clear`](Self::clear) for a problem that is visible only as single events, if there was no
    /// event for a minute. Call this regularly.
    pub(crate) fn clear_if_quiet(&mut self, now: Duration) -> Option<Duration> {
        let (_, last) = self.memory.as_ref()?.seen?;
        if now < last + QUIET { None } else { self.clear(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds in which there is a warning, for a problem that lasts for all of `seconds`.
    fn warnings(alarm: &mut Alarm, seconds: std::ops::Range<u32>) -> Vec<u32> {
        seconds.filter(|second| alarm.raise(*second * SECOND)).collect()
    }

    #[test]
    fn warnings_of_a_state_that_lasts_become_rare() {
        assert_eq!(warnings(&mut Alarm::default(), 5..400), [5, 15, 35, 75, 155, 315]);
        let in_a_day = warnings(&mut Alarm::default(), 0..86_400);
        assert!((20..=35).contains(&in_a_day.len()), "about one an hour: {in_a_day:?}");
    }

    #[test]
    fn the_end_is_told_once_and_only_of_what_was_warned_of() {
        let mut alarm = Alarm::after(5 * SECOND);
        assert_eq!(warnings(&mut alarm, 0..5), [0; 0], "it may be over in a moment");
        assert_eq!(alarm.clear(5 * SECOND), None);
        assert_eq!(warnings(&mut alarm, 10..17), [15]);
        assert_eq!(alarm.clear(17 * SECOND), Some(7 * SECOND));
        assert_eq!(alarm.clear(18 * SECOND), None);
    }

    #[test]
    fn a_state_that_comes_and_goes_is_not_warned_of_each_time() {
        let mut alarm = Alarm::default();
        let lines = (0..100).filter(|second| {
            let now = *second * SECOND;
            if second % 2 == 0 { alarm.raise(now) } else { alarm.clear(now).is_some() }
        });
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [0, 1, 12, 13, 24, 25, 36, 37, 48, 49, 60, 61, 72, 73, 84, 85, 96, 97]
        );
        // If the problem then lasts, the next warning comes soon.
        assert_eq!(warnings(&mut alarm, 100..120), [107, 117]);
    }

    #[test]
    fn an_event_is_over_when_it_has_not_happened_for_a_minute_and_news_after_that() {
        let mut alarm = Alarm::default();
        assert!(alarm.raise(SECOND) && !alarm.raise(2 * SECOND));
        assert_eq!(alarm.clear_if_quiet(61 * SECOND), None);
        assert_eq!(alarm.clear_if_quiet(62 * SECOND), Some(61 * SECOND));
        assert_eq!(alarm.clear_if_quiet(63 * SECOND), None);
        assert!(alarm.raise(80 * SECOND));
    }

    #[test]
    fn rare_events_that_nobody_clears_are_told_each_time() {
        let mut alarm = Alarm::default();
        assert!((0..10).all(|hour| alarm.raise(hour * 3600 * SECOND)));
    }
}
