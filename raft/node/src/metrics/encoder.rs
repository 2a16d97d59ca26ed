//! Writes metrics in the OpenMetrics format.

use std::{
    fmt::{self, Display},
    sync::Arc,
    time::Duration,
};

use prometheus_client::{
    encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet},
    metrics::MetricType,
};

use super::Histogram;
use crate::health::{Conditions, Kind, Severity};

/// A source of metrics, called whenever the metrics page is rendered.
pub trait MetricSource: Send + Sync + 'static {
    /// Writes the metrics to `out`. Names start with `quorate_` or the application's name, and end with the
    /// unit, if any. Each name may appear only once per page.
    fn collect(&self, out: &mut Encoder<'_>);
}

impl<S: MetricSource> MetricSource for Arc<S> {
    fn collect(&self, out: &mut Encoder<'_>) {
        S::collect(self, out);
    }
}

/// Writes metrics to the metrics page, adding the `node` label to each.
pub struct Encoder<'a> {
    encoder: DescriptorEncoder<'a>,
    result: fmt::Result,
}

impl fmt::Debug for Encoder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

impl<'a> Encoder<'a> {
    pub(super) fn new(encoder: DescriptorEncoder<'a>) -> Self {
        Self { encoder, result: Ok(()) }
    }

    /// Writes a counter. `_total` is appended to its name.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.write(name, help, MetricType::Counter, |metric| encode_counter(metric, value));
    }

    /// Writes a counter for each value of a label.
    pub fn counters<L: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (L, u64)>,
    ) {
        self.write_each(name, help, MetricType::Counter, label, values, encode_counter);
    }

    /// Writes a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.write(name, help, MetricType::Gauge, |metric| metric.encode_gauge(&value));
    }

    /// Writes a gauge for each value of a label.
    pub fn gauges<L: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (L, u64)>,
    ) {
        let encode = |metric: &mut MetricEncoder<'_>, value| metric.encode_gauge(&value);
        self.write_each(name, help, MetricType::Gauge, label, values, encode);
    }

    /// Adds a gauge whose values have several labels.
    pub fn labeled_gauges(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Vec<(&'static str, String)>, u64)>,
    ) {
        self.write(name, help, MetricType::Gauge, |metric| {
            values
                .into_iter()
                .try_for_each(|(labels, value)| metric.encode_family(&labels)?.encode_gauge(&value))
        });
    }

    /// Adds the conditions and the events of a server or a node.
    pub(crate) fn conditions(&mut self, conditions: &Conditions) {
        let help = "Number of groups or peers currently affected by a problem on this server, by `condition` and \
             `severity`";
        let labelled = |(kind, severity, count): (Kind, Severity, u64)| {
            (
                vec![("condition", kind.to_string()), ("severity", format!("{severity:?}").to_lowercase())],
                count,
            )
        };
        self.labeled_gauges("quorate_conditions", help, conditions.counts().map(labelled));
        let help = "Number of occurrences of each `event`, including those that were not logged";
        self.counters("quorate_events", help, "event", conditions.event_counts());
    }

    /// Writes a duration for each value of a label, in seconds.
    pub fn durations<L: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (L, Duration)>,
    ) {
        let encode =
            |metric: &mut MetricEncoder<'_>, value: Duration| metric.encode_gauge(&value.as_secs_f64());
        self.write_each(name, help, MetricType::Gauge, label, values, encode);
    }

    /// Writes a histogram.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.write(name, help, MetricType::Histogram, |metric| histogram.encode(metric));
    }

    /// Returns the first write error, if any.
    pub(super) fn finish(self) -> fmt::Result {
        self.result
    }

    fn write_each<L: Display, V>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        label: &str,
        values: impl IntoIterator<Item = (L, V)>,
        encode: impl Fn(&mut MetricEncoder<'_>, V) -> fmt::Result,
    ) {
        self.write(name, help, kind, |metric| {
            values.into_iter().try_for_each(|(of, value)| {
                encode(&mut metric.encode_family(&[(label, of.to_string())])?, value)
            })
        });
    }

    /// Writes a metric unless an earlier write failed.
    fn write(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        encode: impl FnOnce(&mut MetricEncoder<'_>) -> fmt::Result,
    ) {
        if self.result.is_ok() {
            let metric = self.encoder.encode_descriptor(name, help, None, kind);
            self.result = metric.and_then(|mut metric| encode(&mut metric));
        }
    }
}

fn encode_counter(metric: &mut MetricEncoder<'_>, value: u64) -> fmt::Result {
    metric.encode_counter::<NoLabelSet, u64, f64>(&value, None)
}
