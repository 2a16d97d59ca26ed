//! A histogram that can be updated without locks.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use prometheus_client::encoding::{MetricEncoder, NoLabelSet};

use super::durations::Durations;

/// A lock-free histogram whose bucket upper bounds are powers of two: 1, 2, 4, …
///
/// Recording a measurement costs two atomic additions and is never blocked by readers. The histogram in
/// `prometheus-client`, which renders the page, takes a lock and would be too slow here. A page rendered
/// concurrently with a measurement may not include it.
pub struct Histogram {
    buckets: Box<[AtomicU64]>,
    /// The sum of all measurements. For durations, it is in nanoseconds.
    sum: AtomicU64,
    /// Factors that convert the bucket bounds and the sum, respectively, to the exported unit.
    units: (f64, f64),
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Histogram").finish_non_exhaustive()
    }
}

impl Histogram {
    /// Buckets up to 2^25 µs (about half a minute), plus an overflow bucket.
    const DURATION_BUCKETS: usize = 27;
    /// Buckets up to 2^16, plus an overflow bucket.
    const COUNT_BUCKETS: usize = 18;

    /// Creates a duration histogram whose smallest bucket is one microsecond. Durations are exported in
    /// seconds.
    #[must_use]
    pub fn of_durations() -> Self {
        Self::new((1e-6, 1e-9), Self::DURATION_BUCKETS)
    }

    /// Creates a histogram of counts.
    #[must_use]
    pub fn of_counts() -> Self {
        Self::new((1.0, 1.0), Self::COUNT_BUCKETS)
    }

    fn new(units: (f64, f64), buckets: usize) -> Self {
        let buckets = (0..buckets).map(|_| AtomicU64::new(0)).collect();
        Self { buckets, sum: AtomicU64::new(0), units }
    }

    /// Records a duration.
    pub fn observe_duration(&self, duration: Duration) {
        self.observe_durations(duration, 1);
    }

    /// Records the same duration `times` times.
    pub fn observe_durations(&self, duration: Duration, times: u64) {
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.add(nanoseconds.div_ceil(1_000), nanoseconds, times);
    }

    /// Records a count.
    pub fn observe_count(&self, count: u64) {
        self.add(count, count, 1);
    }

    /// Adds `times` identical measurements. `size` selects the bucket, and `amount` is each one's
    /// contribution to the sum.
    fn add(&self, size: u64, amount: u64, times: u64) {
        // The exponent of the smallest power of two that is not less than `size`.
        let power = size.saturating_sub(1).checked_ilog2().map_or(0, |power| power as usize + 1);
        let bucket = self.buckets.get(power).or(self.buckets.last());
        if let Some(bucket) = bucket {
            bucket.fetch_add(times, Ordering::Relaxed);
        }
        self.sum.fetch_add(amount.saturating_mul(times), Ordering::Relaxed);
    }

    /// Returns the number of measurements.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Returns the contents of a histogram [of durations](Self::of_durations).
    #[must_use]
    pub(crate) fn durations(&self) -> Durations {
        let buckets = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect();
        Durations { buckets, sum_ns: self.sum.load(Ordering::Relaxed) }
    }

    pub(super) fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        let (size_unit, sum_unit) = self.units;
        let counts = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed));
        let mut buckets: Vec<_> =
            (0..).zip(counts).map(|(power, count)| (2f64.powi(power) * size_unit, count)).collect();
        if let Some((bound, _)) = buckets.last_mut() {
            *bound = f64::INFINITY;
        }
        let count = buckets.iter().map(|(_, count)| count).sum();
        #[expect(clippy::cast_precision_loss, reason = "the sum is only used for averages")]
        let sum = self.sum.load(Ordering::Relaxed) as f64 * sum_unit;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(histogram: &Histogram) -> Vec<u64> {
        histogram.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect()
    }

    #[test]
    fn each_size_is_counted_in_the_smallest_bucket_that_holds_it() {
        let histogram = Histogram::of_counts();
        for size in [0, 1, 2, 3, 4, 5, 65_536, 65_537, u64::MAX] {
            histogram.observe_count(size);
        }
        let counts = counts(&histogram);
        assert_eq!(counts[..4], [2, 1, 2, 1], "up to 1, 2, 4, 8");
        assert_eq!(counts[16..], [1, 2], "up to 65,536, and more");
    }

    #[test]
    fn duration_is_counted_by_whole_microseconds_and_summed_exactly() {
        let histogram = Histogram::of_durations();
        for nanoseconds in [1, 1_000, 1_001, 40_000_000_000] {
            histogram.observe_duration(Duration::from_nanos(nanoseconds));
        }
        let counts = counts(&histogram);
        assert_eq!(
            (counts[0], counts[1], counts[26]),
            (2, 1, 1),
            "up to 1 µs, up to 2 µs, and half a minute and more"
        );
        assert_eq!(histogram.sum.load(Ordering::Relaxed), 40_000_002_002);
        histogram.observe_duration(Duration::MAX);
    }

    #[test]
    fn measurements_of_the_same_size_are_counted_together() {
        let (together, one_by_one) = (Histogram::of_durations(), Histogram::of_durations());
        together.observe_durations(Duration::from_micros(3), 5);
        (0..5).for_each(|_| one_by_one.observe_duration(Duration::from_micros(3)));
        assert_eq!(counts(&together), counts(&one_by_one));
        assert_eq!((together.count(), together.sum.into_inner()), (5, 15_000));
    }
}
