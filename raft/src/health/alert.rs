//! Decides when one condition is shown, when it is logged, and when it is forgotten.

use std::time::Duration;

/// The time between the first warning and the second one. Each later interval is twice as long as the one before.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);

/// A condition that shows only as single events has ended when there was none for this long.
const EVENT_TTL: Duration = Duration::from_secs(60);

/// The history of one condition. Like an alert of Prometheus, it is pending until its delay is over, and then firing.
///
/// It has no clock: each call takes `now`, the time since a fixed moment.
#[derive(Default)]
pub(super) struct Alert {
    /// `None` if the condition has ended.
    activation: Option<Activation>,
    /// The earliest time for the next warning.
    next: Duration,
    /// The last interval between two warnings.
    interval: Duration,
}

/// The time for which a condition lasts without interruption.
struct Activation {
    since: Duration,
    last_raised: Duration,
    is_firing: bool,
    is_logged: bool,
}

impl Alert {
    /// Records that the condition exists, and returns whether to log it.
    pub(super) fn raise(&mut self, now: Duration, delay: Duration) -> bool {
        let new = Activation { since: now, last_raised: now, is_firing: false, is_logged: false };
        let activation = self.activation.get_or_insert(new);
        activation.last_raised = now;
        activation.is_firing |= now >= activation.since.saturating_add(delay);
        if !activation.is_firing || now < self.next {
            return false;
        }
        // After a long time without warnings, begin again with the shortest interval.
        let is_fresh = now >= self.next + self.interval;
        self.interval = if is_fresh { FIRST_INTERVAL } else { (2 * self.interval).min(LONGEST_INTERVAL) };
        self.next = now + self.interval;
        activation.is_logged = true;
        true
    }

    /// Records that the condition has ended. If it was logged, returns how long it has lasted.
    pub(super) fn clear(&mut self, now: Duration) -> Option<Duration> {
        let activation = self.activation.take().filter(|activation| activation.is_logged)?;
        // If the condition comes and goes, do not warn each time.
        (self.next, self.interval) = (now + FIRST_INTERVAL, Duration::ZERO);
        Some(now.saturating_sub(activation.since))
    }

    /// Returns when the condition began, unless it has ended.
    pub(super) fn since(&self) -> Option<Duration> {
        self.activation.as_ref().map(|activation| activation.since)
    }

    pub(super) fn is_firing(&self) -> bool {
        self.activation.as_ref().is_some_and(|activation| activation.is_firing)
    }

    /// Returns whether the condition was last raised a minute ago or earlier, and was not cleared since.
    pub(super) fn has_expired(&self, now: Duration) -> bool {
        self.activation.as_ref().is_some_and(|activation| now >= activation.last_raised + EVENT_TTL)
    }

    /// Returns whether a new alert would behave like this one.
    pub(super) fn is_obsolete(&self, now: Duration) -> bool {
        self.activation.is_none() && now >= self.next + self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds in which there is a warning, for a condition that lasts for all of `seconds`.
    fn warnings(alert: &mut Alert, delay: u32, seconds: std::ops::Range<u32>) -> Vec<u32> {
        seconds.filter(|second| alert.raise(*second * SECOND, delay * SECOND)).collect()
    }

    #[test]
    fn warnings_of_a_state_that_lasts_become_rare() {
        assert_eq!(warnings(&mut Alert::default(), 0, 5..400), [5, 15, 35, 75, 155, 315]);
        let in_a_day = warnings(&mut Alert::default(), 0, 0..86_400);
        assert!((20..=35).contains(&in_a_day.len()), "about one an hour: {in_a_day:?}");
    }

    #[test]
    fn the_end_is_logged_once_and_only_after_a_warning() {
        let mut alert = Alert::default();
        assert_eq!(warnings(&mut alert, 5, 0..5), [0; 0], "it may be over in a moment");
        assert_eq!(alert.clear(5 * SECOND), None);
        assert_eq!(warnings(&mut alert, 5, 10..17), [15]);
        assert_eq!(alert.clear(17 * SECOND), Some(7 * SECOND));
        assert_eq!(alert.clear(18 * SECOND), None);
        assert!(!alert.is_obsolete(26 * SECOND) && alert.is_obsolete(27 * SECOND));
    }

    #[test]
    fn a_state_that_comes_and_goes_is_not_warned_of_each_time() {
        let mut alert = Alert::default();
        let lines = (0..100).filter(|second| {
            let now = *second * SECOND;
            if second % 2 == 0 { alert.raise(now, Duration::ZERO) } else { alert.clear(now).is_some() }
        });
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [0, 1, 12, 13, 24, 25, 36, 37, 48, 49, 60, 61, 72, 73, 84, 85, 96, 97]
        );
        // If the condition then lasts, the next warning comes soon.
        assert_eq!(warnings(&mut alert, 0, 100..120), [107, 117]);
    }
}
