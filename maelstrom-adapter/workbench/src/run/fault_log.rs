//! Records of the faults and restarts in a run.

use std::time::Instant;

use crate::options::FaultKind;

/// A fault with its start and end times.
#[derive(Debug, Clone)]
pub(crate) struct FaultRecord {
    pub(crate) kind: FaultKind,
    pub(crate) description: String,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// A node restart after a kill.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestartRecord {
    pub(crate) node: usize,
    /// When the new process was started.
    pub(crate) start: u64,
    /// When the node responded to `init`, or `None` if it was killed first.
    pub(crate) up: Option<u64>,
}

/// Returns the nanoseconds from `start` to `now`.
pub(crate) fn nanoseconds(start: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(start).as_nanos()).unwrap_or(u64::MAX)
}
