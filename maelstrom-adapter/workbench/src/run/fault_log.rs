//! What happened to the nodes of a run, in addition to the history of the clients.

use std::time::Instant;

use crate::options::FaultKind;

/// A fault, with its start and end.
#[derive(Debug, Clone)]
pub(crate) struct FaultRecord {
    pub(crate) kind: FaultKind,
    pub(crate) description: String,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// A node that was started again after it had been killed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestartRecord {
    pub(crate) node: usize,
    /// When its process was started.
    pub(crate) start: u64,
    /// When it had answered `init`, unless it was killed before.
    pub(crate) up: Option<u64>,
}

/// Returns the nanoseconds from `start` to `now`.
pub(crate) fn nanoseconds(start: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(start).as_nanos()).unwrap_or(u64::MAX)
}
