//! A summary of many simulations.

use std::{fmt, time::Duration};

use super::{counts::Counts, simulation::Report};

/// A summary of many simulations without a violation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CheckSummary {
    /// How many simulations were run.
    pub seeds: u64,
    /// The simulated time of all of them together.
    pub simulated: Duration,
    /// How many requests clients have sent.
    pub requests: u64,
    /// What happened, and how often.
    pub counts: Counts,
}

impl CheckSummary {
    pub(super) fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.simulated += report.simulated;
        self.requests += report.requests;
        self.counts += &report.counts;
    }
}

/// Writes one line. The counts have the details.
impl fmt::Display for CheckSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, requests, counts, .. } = self;
        let (seconds, faults) = (self.simulated.as_secs_f64(), counts.faults());
        write!(f, "{seeds} seeds, {seconds:.0} s of simulated time, {requests} requests, {faults} faults")
    }
}
