//! Plot data for the last hour.

use std::{collections::VecDeque, time::Duration};

use crate::{
    NodeId,
    admin::{ClusterStatus, ServerStatus},
    cluster::monitoring::Observation,
    node::Durations,
    util::millis,
};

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
        let values =
            if are_counts_complete(&before.status, &now.status) { activity(before, &now) } else { [None; 4] };
        self.points.retain(|(end, _)| end.abs_diff(clock_ms) < HOUR_MS);
        self.points.push_back((clock_ms, values));
        self.last = Some(now);
    }
}

/// Returns whether the difference between two statuses' counters covers the activity between them. A server that stops
/// or restarts takes its counts with it, and an unreachable leader hides its own. Idle servers do not matter.
fn are_counts_complete(before: &ClusterStatus, now: &ClusterStatus) -> bool {
    let is_idle = |server: &ServerStatus| server.totals.commands == 0 && server.totals.queries == 0;
    let mut all = before.servers.values().chain(now.servers.values());
    now.leader.is_some()
        && all.all(|server| is_idle(server) || same_process(server.id, before, now).is_some())
}

/// Returns both statuses of a server, if it has responded twice without a restart in between.
fn same_process<'a>(
    id: NodeId,
    before: &'a ClusterStatus,
    now: &'a ClusterStatus,
) -> Option<[&'a ServerStatus; 2]> {
    let earlier = before.servers.get(&id)?;
    let later = now.servers.get(&id)?;
    // Servers do not respond at the same moment of each collection, so allow for less than a full step.
    (later.uptime_ms >= earlier.uptime_ms + millis(STEP / 2)).then_some([earlier, later])
}

/// Returns the values of a [`Point`].
fn activity(before: &Observation, now: &Observation) -> [Option<f64>; 4] {
    let mut commands = 0;
    let mut queries = 0;
    let mut times = Durations::default();
    for id in now.status.servers.keys() {
        let Some([earlier, later]) = same_process(*id, &before.status, &now.status) else { continue };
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
    use crate::env::Instant;

    /// The step, the leader, and each responding server's ID, uptime in seconds and command count.
    type Sample<'a> = (u32, u64, &'a [(u64, u64, u64)]);

    fn rates(samples: &[Sample<'_>]) -> Vec<Option<f64>> {
        let mut history = History::default();
        let begin = Instant::now();
        for &(step, leader, servers) in samples {
            let mut status = ClusterStatus::default();
            for &(id, uptime, commands) in servers {
                let mut server =
                    ServerStatus { id: NodeId(id), uptime_ms: 1_000 * uptime, ..ServerStatus::default() };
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
    fn restarts_of_an_idle_follower_leave_no_gap() {
        let rates = rates(&[
            (0, 1, &[(1, 10, 0), (2, 10, 0)]),
            (1, 1, &[(1, 15, 50)]),
            (2, 1, &[(1, 20, 100), (2, 4, 0)]),
            (3, 1, &[(1, 25, 150), (2, 1, 0)]),
        ]);
        assert_eq!(rates, [Some(10.0); 3]);
    }

    #[test]
    fn points_expire_after_an_hour() {
        let rates = rates(&[(0, 1, &[(1, 0, 0)]), (1, 1, &[(1, 5, 50)]), (800, 1, &[(1, 4_000, 50)])]);
        assert_eq!(rates, [Some(0.0)]);
    }
}
