//! Plot data for the last hour.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use crate::{
    admin::ClusterStatus,
    env::Instant,
    node::{Durations, Totals},
};

/// The minimum interval between points.
const STEP: Duration = Duration::from_secs(5);

/// The retention period for points, in milliseconds.
const HOUR_MS: u64 = 3_600_000;

/// A timestamp and four values: commands per second, queries per second, and median and p99 command latency
/// in milliseconds. The timestamp is the end of the interval on this server's clock, in milliseconds since
/// the Unix epoch. Using arrays keeps the JSON small.
pub(super) type Point = (u64, [Option<f64>; 4]);

/// The history of the whole cluster.
#[derive(Default)]
pub(super) struct History {
    /// Oldest first.
    pub(super) points: VecDeque<Point>,
    /// The status at the last point, and when it was collected.
    last: Option<(Instant, Arc<ClusterStatus>)>,
}

impl History {
    /// Adds a point, if one is due, for all servers' activity since the previous point.
    pub(super) fn record(&mut self, clock_ms: u64, (at, status): (Instant, Arc<ClusterStatus>)) {
        let (before_at, before) = self.last.get_or_insert_with(|| (at, Arc::clone(&status))).clone();
        if at < before_at + STEP {
            return;
        }
        let mut commands = 0;
        let mut queries = 0;
        let mut times = Durations::default();
        let zero = Totals::default();
        // Skip servers that did not respond last time, because their counters include activity from earlier
        // intervals.
        for (earlier, later) in
            status.servers.values().filter_map(|later| Some((before.servers.get(&later.id)?, later)))
        {
            // A server's counters reset to zero on restart.
            let earlier = if later.uptime_ms < earlier.uptime_ms { &zero } else { &earlier.totals };
            commands += later.totals.commands.saturating_sub(earlier.commands);
            queries += later.totals.queries.saturating_sub(earlier.queries);
            let buckets = later.totals.command_times.since(&earlier.command_times).buckets;
            times.buckets.resize(buckets.len().max(times.buckets.len()), 0);
            for (sum, count) in times.buckets.iter_mut().zip(buckets) {
                *sum += count;
            }
        }
        #[expect(clippy::cast_precision_loss, reason = "plots do not need full precision")]
        let rate = |count: u64| Some((count as f64 / (at - before_at).as_secs_f64() * 10.0).round() / 10.0);
        let time = |part| times.quantile(part).map(|time| (time.as_secs_f64() * 1e6).round() / 1e3);
        self.points.retain(|(end, _)| end.abs_diff(clock_ms) < HOUR_MS);
        self.points.push_back((clock_ms, [rate(commands), rate(queries), time(0.5), time(0.99)]));
        self.last = Some((at, status));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::ServerStatus;

    #[test]
    fn points_show_the_rate_since_the_last_sample_even_after_a_restart() {
        let (mut history, begin) = (History::default(), Instant::now());
        for (step, uptime_ms, commands) in [(0, 100, 50), (1, 5_100, 100), (2, 10, 5), (800, 20, 5)] {
            let mut totals = Totals::default();
            totals.commands = commands;
            let server = ServerStatus { uptime_ms, totals, ..ServerStatus::default() };
            let status = ClusterStatus { servers: [(server.id, server)].into(), ..ClusterStatus::default() };
            history.record(u64::from(step) * 5_000, (begin + step * STEP, Arc::new(status)));
            if step == 2 {
                assert_eq!(
                    history.points.iter().map(|(_, it)| it[0]).collect::<Vec<_>>(),
                    [Some(10.0), Some(1.0)]
                );
            }
        }
        assert_eq!(history.points.len(), 1, "the others are older than an hour");
    }
}
