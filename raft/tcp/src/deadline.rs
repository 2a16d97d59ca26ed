//! Deadlines for network operations.

use std::time::Duration;

use crate::env::{Instant, WAIT_MAX};

/// The time at which a network operation times out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    pub(crate) fn after(wait: Duration) -> Self {
        Self(Instant::now() + wait.min(WAIT_MAX))
    }

    pub(crate) fn instant(self) -> Instant {
        self.0
    }

    /// Returns the remaining time, or `None` if the deadline has passed. Never returns zero, which is not a
    /// valid socket timeout.
    pub(super) fn remaining(self) -> Option<Duration> {
        Some(self.0 - Instant::now()).filter(|remaining| !remaining.is_zero())
    }

    pub(crate) fn has_passed(self) -> bool {
        self.remaining().is_none()
    }
}
