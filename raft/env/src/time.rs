//! The monotonic clock and the wall clock.

use std::{
    ops::{Add, Sub},
    sync::LazyLock,
    time::{self, Duration, SystemTime, UNIX_EPOCH},
};

use super::simulated;

/// Timeouts are capped at this value, so that adding them to an [`Instant`] cannot overflow.
pub const WAIT_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A reading of the monotonic clock, like [`std::time::Instant`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Instant(pub(super) time::Instant);

/// The zero point of simulated clocks and [`monotonic_time`]. Its value is irrelevant, because only
/// differences are observable.
static ORIGIN: LazyLock<time::Instant> = LazyLock::new(time::Instant::now);

impl Instant {
    /// Reads the clock.
    #[inline]
    #[must_use]
    pub fn now() -> Self {
        Self(match simulated() {
            Some(env) => *ORIGIN + env.now(),
            None => time::Instant::now(),
        })
    }

    /// Returns the time that has passed since this instant.
    #[inline]
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    /// Returns an earlier instant, or `None` if it cannot be represented.
    #[must_use]
    pub fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

/// Saturates at zero if `earlier` is later than `self`.
impl Sub for Instant {
    type Output = Duration;

    #[inline]
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// Reads the monotonic clock as the time since an arbitrary origin.
#[must_use]
pub fn monotonic_time() -> Duration {
    Instant(*ORIGIN).elapsed()
}

/// Returns the wall-clock time in milliseconds since the Unix epoch, or 0 if the clock is set before it.
#[must_use]
pub fn unix_millis() -> u64 {
    if let Some(env) = simulated() {
        return env.unix_millis();
    }
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}
