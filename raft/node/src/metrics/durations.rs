//! A serializable snapshot of a duration histogram.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A point-in-time snapshot of the bucket counts of a duration [`Histogram`](super::Histogram).
///
/// The [difference](Self::since) between two snapshots covers the measurements taken between them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Durations {
    /// Measurement counts per bucket: up to 1 µs, up to 2 µs, up to 4 µs, and so on. The last bucket is
    /// unbounded.
    #[serde(rename = "classes")]
    pub buckets: Vec<u64>,
    /// The sum of all durations, in nanoseconds.
    pub sum_ns: u64,
}

impl Durations {
    /// Returns the number of measurements.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the measurements since `earlier`, which must be from the same histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let before = earlier.buckets.iter().copied().chain(std::iter::repeat(0));
        let buckets = self.buckets.iter().zip(before).map(|(now, before)| now.saturating_sub(before));
        Self { buckets: buckets.collect(), sum_ns: self.sum_ns.saturating_sub(earlier.sum_ns) }
    }

    /// Returns a quantile, for example the median for 0.5 or the 99th percentile for 0.99. Returns `None`
    /// without measurements.
    ///
    /// The result may be off by up to a factor of two, which is the range of a bucket. Durations are assumed
    /// to be uniformly distributed within a bucket.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "buckets are far coarser than f64")]
    pub fn quantile(&self, part: f64) -> Option<Duration> {
        let wanted = part.clamp(0.0, 1.0) * self.count() as f64;
        let mut below = 0.0;
        for (power, &count) in (0..).zip(&self.buckets) {
            let count = count as f64;
            if count > 0.0 && below + count >= wanted {
                let from = if power == 0 { 0.0 } else { 2f64.powi(power - 1) };
                let to = 2f64.powi(power);
                let microseconds = from + (to - from) * ((wanted - below) / count);
                return Some(Duration::from_secs_f64(microseconds * 1e-6));
            }
            below += count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Histogram;

    #[test]
    fn difference_of_two_histograms_gives_the_quantiles_of_the_interval() {
        let histogram = Histogram::of_durations();
        histogram.observe_durations(Duration::from_micros(3), 1_000);
        let before = histogram.durations();
        assert_eq!(before.since(&before).quantile(0.5), None);
        histogram.observe_durations(Duration::from_millis(1), 90);
        histogram.observe_durations(Duration::from_secs(1), 10);

        let between = histogram.durations().since(&before);
        assert_eq!((between.count(), between.sum_ns), (100, 10_090_000_000));
        // 1 ms falls in the 512–1,024 µs bucket, and 1 s in the 524,288–1,048,576 µs bucket.
        let quantile = |part| between.quantile(part).unwrap().as_micros();
        assert_eq!((quantile(0.0), quantile(0.9)), (512, 1_024));
        assert!((524_288..=1_048_576).contains(&quantile(0.95)));
        assert_eq!(quantile(1.0), 1_048_576);
    }
}
