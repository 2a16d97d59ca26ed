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

/// A longer time between two observations means that this server was frozen or overloaded.
const PAUSE_MAX: Duration = Duration::from_secs(5);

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
    /// The observation at the last point, and all that followed it.
    interval: Vec<Observation>,
}

impl History {
    /// Records an observation that was made at `clock_ms`. Adds a point, if one is due, for all servers' activity
    /// since the previous point.
    pub(super) fn record(&mut self, clock_ms: u64, now: Observation) {
        if self.interval.last().is_some_and(|last| last.at == now.at) {
            return;
        }
        self.interval.push(now.clone());
        if now.at < self.interval[0].at + STEP {
            return;
        }
        let values = self.measure(&self.interval[0], &now).unwrap_or_default();
        // If the clock was set back, drop the points that now lie in the future.
        self.points.retain(|(end, _)| *end < clock_ms && clock_ms - end < HOUR_MS);
        self.points.push_back((clock_ms, values));
        self.interval = vec![now];
    }

    /// Returns the activity in the current interval, or `None` if the servers' counters may not cover it.
    fn measure(&self, before: &Observation, now: &Observation) -> Option<[Option<f64>; 4]> {
        let was_paused =
            self.interval.array_windows().any(|[earlier, later]| later.at - earlier.at > PAUSE_MAX);
        // A server that stops or restarts takes its counts with it. Even if it was idle when it last responded,
        // clients may have moved to it since. An unreachable leader hides its counts too.
        let mut servers = self.interval.iter().flat_map(|observed| observed.status.servers.keys());
        let has_all_counts = now.status.leader.is_some()
            && servers.all(|server| same_process(*server, &before.status, &now.status).is_some());
        if has_all_counts && !was_paused { Some(activity(before, now)) } else { None }
    }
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

    /// The time in seconds, the leader, and each responding server's ID, uptime in seconds and command count.
    type Sample<'a> = (u64, u64, &'a [(u64, u64, u64)]);

    fn rates(samples: &[Sample<'_>]) -> Vec<Option<f64>> {
        let mut history = History::default();
        let begin = Instant::now();
        for &(seconds, leader, servers) in samples {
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
            let at = begin + Duration::from_secs(seconds);
            history.record(1_000 * seconds, Observation { at, status: Arc::new(status) });
        }
        history.points.iter().map(|(_, values)| values[0]).collect()
    }

    #[test]
    fn missing_counts_leave_a_gap() {
        let rates = rates(&[
            (0, 1, &[(1, 10, 50), (2, 10, 0)]),
            (5, 1, &[(1, 15, 100), (2, 15, 0)]),
            // The leader is killed, and stays down.
            (10, 2, &[(2, 20, 5)]),
            (15, 2, &[(2, 25, 55)]),
            // The new leader restarts within one step.
            (20, 2, &[(2, 1, 5)]),
            // The first server leads again, but this one cannot reach it.
            (25, 1, &[(2, 6, 5)]),
        ]);
        assert_eq!(rates, [Some(10.0), None, Some(10.0), None, None]);
    }

    #[test]
    fn loss_of_a_server_that_just_got_the_clients_leaves_a_gap() {
        let steady: [Sample<'_>; 2] = [(0, 1, &[(1, 10, 0), (2, 10, 0)]), (5, 1, &[(1, 15, 50), (2, 15, 0)])];
        let then = |samples: &[Sample<'_>]| rates(&[&steady, samples].concat());
        // The second server reports its first commands between two points.
        let reported = then(&[(7, 1, &[(1, 17, 70), (2, 17, 20)]), (10, 1, &[(1, 20, 100)])]);
        assert_eq!(reported, [Some(10.0), None]);
        // It stops, or restarts, before it can report them.
        assert_eq!(then(&[(10, 1, &[(1, 20, 60)])]), [Some(10.0), None]);
        assert_eq!(then(&[(10, 1, &[(1, 20, 60), (2, 1, 0)])]), [Some(10.0), None]);
        // Its clients were a small part of the load, or the load has grown meanwhile.
        assert_eq!(then(&[(10, 1, &[(1, 20, 98)])]), [Some(10.0), None]);
        assert_eq!(then(&[(10, 1, &[(1, 20, 200)])]), [Some(10.0), None]);
        // If the rate stays low, the next point shows that.
        let low = then(&[(10, 1, &[(1, 20, 60)]), (15, 1, &[(1, 25, 70)])]);
        assert_eq!(low, [Some(10.0), None, Some(2.0)]);
    }

    #[test]
    fn freeze_leaves_a_gap() {
        let rates = rates(&[
            (0, 1, &[(1, 10, 0)]),
            (5, 1, &[(1, 15, 100)]),
            (7, 1, &[(1, 17, 140)]),
            (37, 1, &[(1, 47, 160)]),
            (42, 1, &[(1, 52, 160)]),
        ]);
        assert_eq!(rates, [Some(20.0), None, Some(0.0)]);
    }

    #[test]
    fn points_expire_after_an_hour() {
        let rates = rates(&[(0, 1, &[(1, 0, 0)]), (5, 1, &[(1, 5, 50)]), (4_000, 1, &[(1, 4_000, 50)])]);
        assert_eq!(rates, [None]);
    }

    #[test]
    fn points_stay_in_order_when_the_clock_is_set_back() {
        let mut history = History::default();
        let begin = Instant::now();
        for (step, clock_ms) in (0..).zip([0, 5_000, 10_000, 15_000, 8_000]) {
            history.record(clock_ms, Observation { at: begin + step * STEP, status: Arc::default() });
        }
        assert_eq!(Vec::from_iter(history.points.iter().map(|(end, _)| *end)), [5_000, 8_000]);
    }
}
