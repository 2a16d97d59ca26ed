//! Statistics collected during a run.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::{
    history::{Outcome, UnknownReason},
    report::error_counts::ErrorCounts,
};

/// Operation counts by outcome.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) ok: u64,
    pub(crate) failed: u64,
    pub(crate) unknown: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, outcome: &Outcome<()>) {
        match outcome {
            Outcome::Ok(()) => self.ok += 1,
            Outcome::Failed(_) => self.failed += 1,
            Outcome::Unknown(_) => self.unknown += 1,
        }
    }

    pub(crate) fn all(self) -> u64 {
        self.ok + self.failed + self.unknown
    }
}

/// Statistics of a run. Times are in nanoseconds since its start.
pub(crate) struct Statistics {
    /// Counts per request type.
    pub(crate) kinds: BTreeMap<String, Counts>,
    pub(crate) total: Counts,
    /// The number of operations that succeeded, or failed only because their precondition was not met.
    pub(crate) served: u64,
    /// The number of requests that were in flight when their node was killed.
    pub(crate) interrupted: u64,
    /// When the last fault healed.
    pub(crate) last_heal: Option<u64>,
    pub(crate) last_success: Option<u64>,
    pub(crate) first_success_after_heal: Option<u64>,
    pub(crate) errors: ErrorCounts,
    pub(crate) errors_after_heal: ErrorCounts,
    /// The latencies of successful operations, in microseconds.
    latencies: Option<Histogram<u64>>,
}

impl Default for Statistics {
    fn default() -> Self {
        Self {
            kinds: BTreeMap::new(),
            total: Counts::default(),
            served: 0,
            interrupted: 0,
            last_heal: None,
            last_success: None,
            first_success_after_heal: None,
            errors: ErrorCounts::default(),
            errors_after_heal: ErrorCounts::default(),
            // Three significant digits are precise enough.
            latencies: Histogram::new(3).ok(),
        }
    }
}

impl Statistics {
    pub(crate) fn count(&mut self, kind: &str, call: u64, end: u64, outcome: &Outcome<()>) {
        if let Some(counts) = self.kinds.get_mut(kind) {
            counts.add(outcome);
        } else {
            self.kinds.entry(kind.to_owned()).or_default().add(outcome);
        }
        self.total.add(outcome);
        self.served += u64::from(outcome.is_served());
        self.interrupted += u64::from(*outcome == Outcome::Unknown(UnknownReason::NodeKilled));
        if *outcome == Outcome::Ok(()) {
            self.last_success = self.last_success.max(Some(end));
            // A response that arrived before the fault healed may be processed afterward.
            if self.last_heal <= Some(end) {
                self.first_success_after_heal.get_or_insert(end);
            }
            if let Some(latencies) = &mut self.latencies {
                // The histogram grows automatically, so no value is too large for it.
                let _ = latencies.record((end - call) / 1000);
            }
        }
    }

    /// Records an error reply to a request of type `kind`.
    pub(crate) fn count_error(&mut self, kind: &str, code: i64, text: &str) {
        self.errors.add(kind, code, text);
        self.errors_after_heal.add(kind, code, text);
    }

    /// Records that a fault healed.
    pub(crate) fn healed(&mut self, now: u64) {
        self.last_heal = Some(now);
        self.first_success_after_heal = None;
        self.errors_after_heal = ErrorCounts::default();
    }

    /// Returns a quantile of the latency of successful operations, in milliseconds.
    pub(crate) fn latency(&self, quantile: f64) -> f64 {
        let microseconds =
            self.latencies.as_ref().map_or(0, |latencies| latencies.value_at_quantile(quantile));
        Duration::from_micros(microseconds).as_secs_f64() * 1000.0
    }
}

/// Returns `part / whole`, or 0 if `whole` is 0.
#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_before_heal_does_not_count_as_recovery() {
        let mut statistics = Statistics::default();
        statistics.healed(10);
        statistics.count("read", 1, 9, &Outcome::Ok(()));
        assert_eq!(statistics.first_success_after_heal, None);
        statistics.count("read", 1, 12, &Outcome::Ok(()));
        statistics.count("read", 1, 13, &Outcome::Ok(()));
        assert_eq!(statistics.first_success_after_heal, Some(12));
    }
}
