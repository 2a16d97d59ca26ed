//! The result of one simulation.

use std::time::Duration;

use super::Trace;
use crate::{counts::Counts, violation::Violation};

/// The result of a simulation.
#[derive(Debug)]
pub struct Report {
    /// The elapsed simulated time.
    pub simulated: Duration,
    /// Event and action counts.
    pub counts: Counts,
    /// The number of client requests sent.
    pub requests: u64,
    /// The event trace. It only contains records if recording was enabled.
    pub trace: Trace,
    /// The violation, if there was one.
    pub violation: Option<Violation>,
}
