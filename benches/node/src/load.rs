//! Client-side measurements: the number of applied commands and their latencies.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::Failure;

/// The measurements of one or more clients during a load run.
pub struct Load {
    begin: Instant,
    took: Duration,
    /// In nanoseconds.
    latencies: Histogram<u64>,
}

impl Load {
    /// Starts a measurement.
    ///
    /// # Errors
    /// Fails if the histogram cannot be created, which is not expected with its fixed bounds.
    pub fn begin() -> Result<Self, Failure> {
        let latencies = Histogram::new_with_max(60_000_000_000, 3)?;
        Ok(Self { begin: Instant::now(), took: Duration::ZERO, latencies })
    }

    /// Returns whether less than `time` has passed between the beginning and `now`.
    #[must_use]
    pub fn is_before(&self, now: Instant, time: Duration) -> bool {
        now.saturating_duration_since(self.begin) < time
    }

    /// Records the latency of a command.
    pub fn record(&mut self, latency: Duration) {
        self.record_batch(latency, 1);
    }

    /// Records the latency of `size` commands that were applied together.
    pub fn record_batch(&mut self, latency: Duration, size: usize) {
        let nanoseconds = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latencies.saturating_record_n(nanoseconds, size as u64);
    }

    /// Ends the measurement.
    #[must_use]
    pub fn ended(mut self, now: Instant) -> Self {
        self.took = now.saturating_duration_since(self.begin);
        self
    }

    /// Merges the results of concurrent clients that finished at `now`.
    ///
    /// # Errors
    /// Fails if there are no results.
    pub fn of_all(loads: impl IntoIterator<Item = Self>, now: Instant) -> Result<Self, Failure> {
        let mut loads = loads.into_iter();
        let mut all = loads.next().ok_or("there was no client")?;
        for load in loads {
            all.latencies.add(&load.latencies)?;
        }
        Ok(all.ended(now))
    }

    /// Returns the number of applied commands per second.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2⁵²")]
    pub fn commits_per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.took.as_secs_f64()
    }

    /// Returns a percentile of the latency, in microseconds.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "latencies are far below 2⁵² ns")]
    pub fn microseconds_at(&self, percentile: f64) -> f64 {
        self.latencies.value_at_percentile(percentile) as f64 / 1e3
    }
}
