//! A summary of many simulations.

use std::{fmt, time::Duration};

use super::{
    counts::{Count, Counts},
    trace::Report,
};

/// Totals for a set of simulations that all passed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CheckSummary {
    /// How many simulations were run.
    pub seeds: u64,
    /// The total simulated time.
    pub simulated: Duration,
    /// The number of client requests sent.
    pub requests: u64,
    /// Event and action counts.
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

/// Formats a one-line summary. See `counts` for details.
impl fmt::Display for CheckSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, requests, counts, .. } = self;
        let seconds = self.simulated.as_secs_f64();
        let faults = counts.faults();
        write!(f, "{seeds} seeds, {seconds:.0} s of simulated time, {requests} requests, {faults} faults")?;
        if counts.of(Count::DatabasesNotChecked) > 0 && counts.of(Count::DatabasesChecked) == 0 {
            f.write_str("; database not checked: implement `digest`, or send queries that show its state")?;
        }
        Ok(())
    }
}
