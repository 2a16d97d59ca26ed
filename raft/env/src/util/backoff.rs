//! Exponential backoff with jitter.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg32;

/// Computes retry delays. The upper bound doubles after each attempt, up to a limit, and each delay is a
/// random value between half that bound and the bound. The jitter keeps nodes that disconnected together from
/// all reconnecting at once.
#[derive(Clone)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
    random: Pcg32,
}

/// The initial and maximum delay of a [`Backoff`].
#[derive(Clone, Copy)]
pub struct BackoffRange {
    pub min: Duration,
    pub max: Duration,
}

impl BackoffRange {
    /// Backoff for client requests. The initial delay is shorter than an election, but long enough to ride
    /// out a brief overload.
    pub const REQUEST: Self = Self { min: Duration::from_millis(10), max: Duration::from_millis(200) };

    /// Backoff for operations that depend on other servers while a caller is waiting.
    pub const OPERATION: Self = Self { min: Duration::from_millis(20), max: Duration::from_millis(500) };

    /// Starts a backoff with random jitter.
    pub fn start(self) -> Backoff {
        Backoff::new(self.min, self.max, crate::random_u64())
    }
}

impl Default for Backoff {
    fn default() -> Self {
        BackoffRange::REQUEST.start()
    }
}

impl Backoff {
    pub fn new(min: Duration, max: Duration, seed: u64) -> Self {
        Self { min, max, next: min, random: Pcg32::seed_from_u64(seed) }
    }

    /// Returns how long to wait before the next attempt.
    pub fn next(&mut self) -> Duration {
        let span = self.next;
        self.next = span.saturating_mul(2).min(self.max);
        let seconds = span.as_secs_f64() * self.random.random_range(0.5..=1.0);
        Duration::try_from_secs_f64(seconds).unwrap_or(span)
    }

    /// Resets to the minimum delay. Call this after a successful attempt.
    pub fn reset(&mut self) {
        self.restart_at(self.min);
    }

    /// Restarts the backoff with a delay of up to `pause`.
    pub fn restart_at(&mut self, pause: Duration) {
        self.next = pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_millis(100);

    #[test]
    fn delay_doubles_up_to_the_limit_and_can_be_reset() {
        let mut backoff = Backoff::new(MIN, MAX, 1);
        for span in [10, 20, 40, 80, 100, 100].map(Duration::from_millis) {
            let wait = backoff.next();
            assert!(wait >= span / 2 && wait <= span, "{wait:?} is not in the upper half of {span:?}");
        }
        backoff.reset();
        assert!(backoff.next() <= MIN);
    }

    #[test]
    fn jitter_is_determined_by_the_seed() {
        let waits = |seed| {
            let mut backoff = Backoff::new(MIN, MAX, seed);
            std::array::from_fn::<_, 8, _>(|_| backoff.next())
        };
        assert_eq!(waits(7), waits(7));
        assert_ne!(waits(7), waits(8));
    }
}
