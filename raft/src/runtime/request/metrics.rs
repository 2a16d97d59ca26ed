//! Counts the outcomes of requests, and measures their durations.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::outcome::Outcome;
use crate::metrics::Histogram;

/// The outcomes of commands, or of queries.
pub(crate) struct RequestMetrics {
    /// The durations of requests that were applied or answered.
    pub(crate) applied: Histogram,
    refused: AtomicU64,
    unknown: AtomicU64,
}

impl RequestMetrics {
    pub(crate) fn new() -> Self {
        Self { applied: Histogram::of_durations(), refused: AtomicU64::new(0), unknown: AtomicU64::new(0) }
    }

    /// Records the outcome of `requests` requests of one client, and how long they took.
    pub(crate) fn record<T>(&self, outcome: &Outcome<T>, took: Duration, requests: usize) {
        let requests = requests as u64;
        match outcome {
            Outcome::Applied(_) => self.applied.observe_durations(took, requests),
            Outcome::NotAccepted(_) => drop(self.refused.fetch_add(requests, Ordering::Relaxed)),
            Outcome::Unknown(_) => drop(self.unknown.fetch_add(requests, Ordering::Relaxed)),
        }
    }

    pub(crate) fn outcomes(&self, applied: &'static str) -> [(&'static str, u64); 3] {
        let [refused, unknown] = [&self.refused, &self.unknown].map(|count| count.load(Ordering::Relaxed));
        [(applied, self.applied.count()), ("refused", refused), ("unknown", unknown)]
    }
}
