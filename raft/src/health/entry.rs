//! Decides when one condition is shown, when it is logged, and when it is forgotten.

use std::time::Duration;

/// The time between the first warning and the second one. Each later interval is twice as long as the one before.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);

/// A condition that shows only as single events has ended when there was none for this long.
const QUIET: Duration = Duration::from_secs(60);

/// The history of one condition. It has no clock: each call takes `now`, the time since a fixed moment.
#[derive(Default)]
pub(super) struct Entry {
    /// `None` if the condition has ended.
    episode: Option<Episode>,
    /// The earliest time for the next warning.
    next: Duration,
    /// The last interval between two warnings.
    interval: Duration,
}

/// The time for which a condition lasts without interruption.
struct Episode {
    since: Duration,
    last_raised: Duration,
    has_outlasted_delay: bool,
    is_logged: bool,
}

impl Entry {
    /// Records that the condition exists, and returns whether to log it.
    pub(super) fn raise(&mut self, now: Duration, delay: Duration) -> bool {
        let new = Episode { since: now, last_raised: now, has_outlasted_delay: false, is_logged: false };
        let episode = self.episode.get_or_insert(new);
        episode.last_raised = now;
        episode.has_outlasted_delay |= now >= episode.since.saturating_add(delay);
        if !episode.has_outlasted_delay || now < self.next {
            return false;
        }
        // After a long time without warnings, begin again with the shortest interval.
        let is_news = now >= self.next + self.interval;
        self.interval = if is_news { FIRST_INTERVAL } else { (2 * self.interval).min(LONGEST_INTERVAL) };
        self.next = now + self.interval;
        episode.is_logged = true;
        true
    }

    /// Records that the condition has ended. If it was logged, returns how long it has lasted.
    pub(super) fn clear(&mut self, now: Duration) -> Option<Duration> {
        let episode = self.episode.take().filter(|episode| episode.is_logged)?;
        // If the condition comes and goes, do not warn each time.
        (self.next, self.interval) = (now + FIRST_INTERVAL, Duration::ZERO);
        Some(now.saturating_sub(episode.since))
    }

    /// Returns when the condition began, unless it has ended.
    pub(super) fn since(&self) -> Option<Duration> {
        self.episode.as_ref().map(|episode| episode.since)
    }

    pub(super) fn has_outlasted_delay(&self) -> bool {
        self.episode.as_ref().is_some_and(|episode| episode.has_outlasted_delay)
    }

    /// Returns whether the condition was last raised a minute ago or earlier, and was not cleared since.
    pub(super) fn is_quiet(&self, now: Duration) -> bool {
        self.episode.as_ref().is_some_and(|episode| now >= episode.last_raised + QUIET)
    }

    /// Returns whether a new entry would behave like this one.
    pub(super) fn is_obsolete(&self, now: Duration) -> bool {
        self.episode.is_none() && now >= self.next + self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds in which there is a warning, for a condition that lasts for all of `seconds`.
    fn warnings(entry: &mut Entry, delay: u32, seconds: std::ops::Range<u32>) -> Vec<u32> {
        seconds.filter(|second| entry.raise(*second * SECOND, delay * SECOND)).collect()
    }

    #[test]
    fn warnings_of_a_state_that_lasts_become_rare() {
        assert_eq!(warnings(&mut Entry::default(), 0, 5..400), [5, 15, 35, 75, 155, 315]);
        let in_a_day = warnings(&mut Entry::default(), 0, 0..86_400);
        assert!((20..=35).contains(&in_a_day.len()), "about one an hour: {in_a_day:?}");
    }

    #[test]
    fn the_end_is_told_once_and_only_of_what_was_warned_of() {
        let mut entry = Entry::default();
        assert_eq!(warnings(&mut entry, 5, 0..5), [0; 0], "it may be over in a moment");
        assert_eq!(entry.clear(5 * SECOND), None);
        assert_eq!(warnings(&mut entry, 5, 10..17), [15]);
        assert_eq!(entry.clear(17 * SECOND), Some(7 * SECOND));
        assert_eq!(entry.clear(18 * SECOND), None);
        assert!(!entry.is_obsolete(26 * SECOND) && entry.is_obsolete(27 * SECOND));
    }

    #[test]
    fn a_state_that_comes_and_goes_is_not_warned_of_each_time() {
        let mut entry = Entry::default();
        let lines = (0..100).filter(|second| {
            let now = *second * SECOND;
            if second % 2 == 0 { entry.raise(now, Duration::ZERO) } else { entry.clear(now).is_some() }
        });
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [0, 1, 12, 13, 24, 25, 36, 37, 48, 49, 60, 61, 72, 73, 84, 85, 96, 97]
        );
        // If the condition then lasts, the next warning comes soon.
        assert_eq!(warnings(&mut entry, 0, 100..120), [107, 117]);
    }
}
