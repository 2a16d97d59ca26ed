//! The data of the last hour, for the plots.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use crate::{admin::ClusterStatus, env::Instant, metrics::Durations, node::Totals};

/// The shortest time between two points.
const STEP: Duration = Duration::from_secs(5);

/// The time that the points cover, in milliseconds.
const HOUR_MS: u64 = 3_600_000;

/// The end of a step on the clock of this server, in milliseconds since 1970. Then the commands and the
/// queries per second, and the median and the 99th percentile of the duration of commands in milliseconds.
/// Arrays keep the page small.
pub(super) type Point = (u64, [Option<f64>; 4]);

/// The history of the whole cluster.
#[derive(Default)]
pub(super) struct History {
    /// The oldest comes first.
    pub(super) points: VecDeque<Point>,
    /// The status at the last point, and when it was collected.
    last: Option<(Instant, Arc<ClusterStatus>)>,
}

impl History {
    /// Adds a point with the work of all servers since the last one, if that is due.
    pub(super) fn record(&mut self, clock_ms: u64, (at, status): (Instant, Arc<ClusterStatus>)) {
        let (before_at, before) = self.last.get_or_insert_with(|| (at, Arc::clone(&status))).clone();
        if at < before_at + STEP {
            return;
        }
        let mut commands = 0;
        let mut queries = 0;
        let mut times = Durations::default();
        let zero = Totals::default();
        // If a server has not answered last time, its work since its last answer belongs to earlier points.
        for (earlier, later) in
            status.servers.values().filter_map(|later| Some((before.servers.get(&later.id)?, later)))
        {
            // After a restart, the totals of a server begin at zero again.
            let earlier = if later.uptime_ms < earlier.uptime_ms { &zero } else { &earlier.totals };
            commands += later.totals.commands.saturating_sub(earlier.commands);
            queries += later.totals.queries.saturating_sub(earlier.queries);
            let buckets = later.totals.command_times.since(&earlier.command_times).buckets;
            times.buckets.resize(buckets.len().max(times.buckets.len()), 0);
            for (sum, count) in times.buckets.iter_mut().zip(buckets) {
                *sum += count;
            }
        }
        #[expect(clippy::cast_precision_loss, reason = "a plot is not that exact")]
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
