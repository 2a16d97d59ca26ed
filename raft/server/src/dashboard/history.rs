//! Plot data for the last hour.

use std::{collections::VecDeque, time::Duration};

use crate::{admin::ClusterStatus, cluster::monitoring::Observation, node::Durations, util::millis};

/// The minimum interval between points.
const STEP: Duration = Duration::from_secs(5);

/// The retention period for points, in milliseconds.
const HOUR_MS: u64 = 3_600_000;

/// A timestamp and four values: commands per second, queries per second, and median and p99 command latency
/// in milliseconds. The timestamp is the end of the interval on this server's clock, in milliseconds since
/// the Unix epoch. Unknown values leave a gap in the plot. Using arrays keeps the JSON small.
pub(super) type Point = (u64, [Option<f64>; 4]);

/// The history of the whole cluster.
#[derive(Default)]
pub(super) struct History {
    /// Oldest first.
    pub(super) points: VecDeque<Point>,
    /// The status at the last point.
    last: Option<Observation>,
}

impl History {
    /// Adds a point, if one is due, for all servers' activity since the previous point.
    pub(super) fn record(&mut self, clock_ms: u64, now: Observation) {
        let before = self.last.get_or_insert_with(|| now.clone());
        if now.at < before.at + STEP {
            return;
        }
        let is_known = are_comparable(&before.status, &now.status);
        let values = if is_known { activity(before, &now) } else { [None; 4] };
        self.points.retain(|(end, _)| end.abs_diff(clock_ms) < HOUR_MS);
        self.points.push_back((clock_ms, values));
        self.last = Some(now);
    }
}

/// Returns whether the difference between two statuses' counters covers the activity between them. A server that stops
/// or restarts takes its counts with it, and an unreachable leader hides its own.
fn are_comparable(before: &ClusterStatus, now: &ClusterStatus) -> bool {
    let mut pairs = before.servers.values().zip(now.servers.values());
    now.leader.is_some()
        && before.servers.keys().eq(now.servers.keys())
        // Servers do not respond at the same moment of each collection, so allow for less than a full step.
        && pairs.all(|(earlier, later)| later.uptime_ms >= earlier.uptime_ms + millis(STEP / 2))
}

/// Returns the values of a [`Point`], given two comparable statuses.
fn activity(before: &Observation, now: &Observation) -> [Option<f64>; 4] {
    let mut commands = 0;
    let mut queries = 0;
    let mut times = Durations::default();
    for (earlier, later) in before.status.servers.values().zip(now.status.servers.values()) {
        commands += later.totals.commands.saturating_sub(earlier.totals.commands);
        queries += later.totals.queries.saturating_sub(earlier.totals.queries);
        let buckets = later.totals.command_times.since(&earlier.totals.command_times).buckets;
        times.buckets.resize(buckets.len().max(times.buckets.len()), 0);
        for (sum, count) in times.buckets.iter_mut().zip(buckets) {
            *sum += count;
        }
    }
    let seconds = (now.at - before.at).as_secs_f64();
    #[expect(clippy::cast_precision_loss, reason = "plots do not need full precision")]
    let rate = |count: u64| Some((count as f64 / seconds * 10.0).round() / 10.0);
    let time = |part| times.quantile(part).map(|time| (time.as_secs_f64() * 1e6).round() / 1e3);
    [rate(commands), rate(queries), time(0.5), time(0.99)]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{NodeId, admin::ServerStatus, env::Instant};

    /// The step, the leader, and each responding server's ID, uptime in seconds and command count.
    type Sample<'a> = (u32, u64, &'a [(u64, u64, u64)]);

    fn rates(samples: &[Sample<'_>]) -> Vec<Option<f64>> {
        let mut history = History::default();
        let begin = Instant::now();
        for &(step, leader, servers) in samples {
            let mut status = ClusterStatus::default();
            for &(id, uptime, commands) in servers {
                let mut server = ServerStatus { uptime_ms: 1_000 * uptime, ..ServerStatus::default() };
                server.totals.commands = commands;
                status.servers.insert(NodeId(id), server);
                if id == leader {
                    status.leader = Some(NodeId(id));
                }
            }
            history.record(
                millis(step * STEP),
                Observation { at: begin + step * STEP, status: Arc::new(status) },
            );
        }
        history.points.iter().map(|(_, values)| values[0]).collect()
    }

    #[test]
    fn missing_counts_leave_a_gap() {
        let rates = rates(&[
            (0, 1, &[(1, 10, 50), (2, 10, 0)]),
            (1, 1, &[(1, 15, 100), (2, 15, 0)]),
            // The leader is killed, and stays down.
            (2, 2, &[(2, 20, 5)]),
            (3, 2, &[(2, 25, 55)]),
            // The new leader restarts within one step.
            (4, 2, &[(2, 1, 5)]),
            // The first server leads again, but this one cannot reach it.
            (5, 1, &[(2, 6, 5)]),
        ]);
        assert_eq!(rates, [Some(10.0), None, Some(10.0), None, None]);
    }

    #[test]
    fn points_expire_after_an_hour() {
        let rates = rates(&[(0, 1, &[(1, 0, 0)]), (1, 1, &[(1, 5, 50)]), (800, 1, &[(1, 4_000, 50)])]);
        assert_eq!(rates, [Some(0.0)]);
    }
}
