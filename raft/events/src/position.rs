//! The identity of an event.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies an event, and a consumer's progress up to and including that event.
///
/// Later events have greater positions. Within one log, a position never names two events, and an event keeps
/// its position after a restore. Store both numbers, which each fit a signed 64-bit column. A position
/// displays as `epoch-number`. For serde, it is the pair `(epoch, number)`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Position {
    /// The [epoch](quorate::Replicated::begin_epoch) in which the event was recorded.
    pub epoch: u64,
    /// Counts the events from 1. A restored cluster reuses the numbers of the events that it has lost.
    pub number: u64,
}

impl Position {
    /// The position before the first event.
    pub const START: Self = Self { epoch: 0, number: 0 };
}

impl From<(u64, u64)> for Position {
    fn from((epoch, number): (u64, u64)) -> Self {
        Self { epoch, number }
    }
}

impl From<Position> for (u64, u64) {
    fn from(position: Position) -> Self {
        (position.epoch, position.number)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.epoch, self.number)
    }
}
