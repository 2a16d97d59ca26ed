//! Checks the guarantees for large data and slow servers, using the formulas in `docs/guide/limits.md`.

use std::{collections::VecDeque, time::Duration};

use quorate::{
    GroupId,
    admin::{ServerStatus, Severity},
    consensus::{LogIndex, Term},
};
use quorate_simulator::{
    context::names,
    plan::SlowPart,
    violation::{BrokenGuarantee, ensure},
};

use super::{Cluster, Host};

type Checked = Result<(), BrokenGuarantee>;

/// How long after a server stops the other nodes may legitimately lose contact with their leader.
const FAILOVER: Duration = Duration::from_secs(3);

/// A server's baseline memory usage, including fixed-size buffers.
const PROGRAM_BYTES: u64 = 6 << 20;

/// The groups whose committed entries a ready server must have applied.
const GROUPS: [GroupId; 2] = [GroupId::MAIN, GroupId::METADATA];

/// Returns how long a ready server may take to apply a committed entry, and how long a leader may take to
/// apply an entry that a follower has applied.
fn lag_max(cluster: &Cluster) -> Duration {
    let nodes = &cluster.context.plan.nodes;
    15 * (nodes.tick * nodes.election_ticks).max(Duration::from_secs(1))
}

pub(crate) struct Bounds {
    cluster: Cluster,
    /// The samples taken within the last [`lag_max`], oldest first.
    samples: VecDeque<Sample>,
    /// When a server was last seen stopping.
    stopped_at: Duration,
}

struct Sample {
    at: Duration,
    committed: [LogIndex; 2],
    /// The host and term of the main group's leader.
    leader: Option<(usize, Term)>,
    applied: Vec<LogIndex>,
}

impl Bounds {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), samples: VecDeque::new(), stopped_at: Duration::ZERO }
    }

    pub(crate) fn check(&mut self) -> Checked {
        let cluster = self.cluster.clone();
        let hosts = cluster.hosts.lock();
        self.check_elections(&hosts)?;
        self.check_lags(&hosts)?;
        for (at, host) in hosts.iter().enumerate() {
            let memory = host.process.as_ref().map_or(0, |process| process.peak_heap_bytes());
            let disk = host.machine.disk().used_bytes();
            for (guarantee, used, max) in
                [("bounded memory", memory, self.memory_max()), ("bounded disk usage", disk, self.disk_max())]
            {
                ensure(used <= max, guarantee, || {
                    format!("{} uses {used} bytes, but the limit is {max}", names::server(at))
                })?;
            }
        }
        Ok(())
    }

    /// Checks that no node loses contact with its leader, except shortly after a server stopped.
    fn check_elections(&mut self, hosts: &[Host]) -> Checked {
        let context = &self.cluster.context;
        let has_majority = 2 * hosts.iter().filter(|host| host.healthy_since.is_some()).count() > hosts.len();
        if hosts.iter().any(|host| host.downtime.is_some()) || (hosts.len() < 3 && !has_majority) {
            self.stopped_at = context.now();
        }
        let Some((at, group)) = context.lock().checker.lost_leader.take() else { return Ok(()) };
        let message = || format!("{} lost contact with the leader of {group}", names::server(at));
        ensure(context.now() < self.stopped_at + FAILOVER, "leader stability under load", message)
    }

    /// Checks that neither a ready server nor the leader lags by more than [`lag_max`].
    fn check_lags(&mut self, hosts: &[Host]) -> Checked {
        let now = self.cluster.context.now();
        let checker = &self.cluster.context.lock().checker;
        let leader = checker.leader(GroupId::MAIN);
        self.samples.push_back(Sample {
            at: now,
            committed: GROUPS.map(|group| checker.commit(group)),
            leader,
            applied: (0..hosts.len()).map(|at| checker.applied(at, GroupId::MAIN)).collect(),
        });
        if now < self.samples[0].at + lag_max(&self.cluster) {
            return Ok(());
        }
        let Some(old) = self.samples.pop_front() else { return Ok(()) };
        for (at, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_ready) {
            for (group, committed) in GROUPS.into_iter().zip(old.committed) {
                let message = || {
                    format!(
                        "{} reports ready before applying entry {committed} of {group}",
                        names::server(at)
                    )
                };
                ensure(checker.applied(at, group) >= committed, "bounded lag of ready servers", message)?;
            }
            if let Some((slow, _)) = leader
                && leader == old.leader
                && host.healthy_since.is_some_and(|since| since <= old.at)
            {
                let message =
                    || format!("leader {} is far behind {}", names::server(slow), names::server(at));
                let is_current = checker.applied(slow, GroupId::MAIN) >= old.applied[at];
                ensure(is_current, "leadership transfer from a slow leader", message)?;
            }
        }
        Ok(())
    }

    fn groups(&self) -> u64 {
        self.cluster.context.plan.groups.len() as u64 + 1
    }

    /// Returns the total size of all state machines, including the position stored for each command.
    fn state_bytes(&self) -> u64 {
        let Cluster { context, load, .. } = &self.cluster;
        let commands = context.lock().requests;
        commands.min(self.groups() * load.keys) * load.command_bytes as u64 + commands * 100
    }

    /// Returns the guide's memory bound, without the terms for large replies and for clients that use
    /// excessive resources. This workload has neither.
    fn memory_max(&self) -> u64 {
        let plan = &self.cluster.context.plan;
        let nodes = &plan.nodes;
        let requests = 4 * self.cluster.load.command_bytes * (plan.clients.count + 1);
        let entries = nodes.max_uncommitted_bytes + 2 * nodes.max_applying_bytes;
        let queues = 2 * nodes.max_inflight_bytes as u64 * (plan.voters - 1);
        PROGRAM_BYTES + 3 * self.state_bytes() + requests as u64 + self.groups() * entries as u64 + queues
    }

    fn disk_max(&self) -> u64 {
        let Cluster { context, load, .. } = &self.cluster;
        let plan = &context.plan;
        let nodes = &plan.nodes;
        let state = self.state_bytes();
        let compact_after = nodes.compact_after_bytes as u64 * (7 + self.groups()) / 8;
        let entries = 3 * state + 4 * compact_after + self.groups() * nodes.catch_up_log_bytes;
        let log = if plan.groups.is_empty() { entries } else { 5 * entries };
        let snapshot_time = match load.slow_part {
            SlowPart::Restore => load.slow_time + Duration::from_secs(1),
            _ => Duration::from_secs(1),
        };
        let commands = 2 * snapshot_time.as_micros() / plan.clients.pause.as_micros();
        let during_snapshots = u64::try_from(commands).unwrap_or_default() * in_flight_bytes(&self.cluster);
        5 * state + log + during_snapshots + SEGMENTS * nodes.segment_bytes
    }
}

/// The number of segments in the disk bound: six as in the guide, plus six that the log keeps for reuse when
/// segments are smaller than the default.
const SEGMENTS: u64 = 12;

fn in_flight_bytes(cluster: &Cluster) -> u64 {
    ((cluster.context.plan.clients.count + 1) * cluster.load.command_bytes) as u64
}

pub(super) fn is_healthy(status: &ServerStatus) -> bool {
    status.conditions.iter().all(|condition| condition.severity != Severity::Critical)
}

/// Returns the group's term and the time since which all fast servers have been healthy. Returns `None`
/// unless these servers (all but the one with the slow component) form a majority, have caught up and include
/// the leader.
pub(super) fn fast_leader(cluster: &Cluster, group: usize) -> Option<(Term, Duration)> {
    let hosts = cluster.hosts.lock();
    let (_, fast) = hosts.split_last()?;
    let mut since = Duration::ZERO;
    for host in fast {
        since = since.max(host.healthy_since?);
    }
    let is_settled = cluster.context.now() >= since + lag_max(cluster) / 2;
    let shared = cluster.context.lock();
    let (leader, term) = shared.checker.leader(shared.groups[group].id.unwrap_or(GroupId::MAIN))?;
    (is_settled && fast.len() >= 2 && leader < fast.len()).then_some((term, since))
}

/// Checks that a command's latency is close to the time needed to transmit all in-flight commands.
pub(super) fn check_latency(cluster: &Cluster, took: Duration) -> Checked {
    let network = cluster.context.plan.network;
    let transfer =
        Duration::from_millis(1_000 * in_flight_bytes(cluster) / network.bandwidth.unwrap_or(u64::MAX));
    // A command may be forwarded, and the window of each link may have to grow first.
    let max = Duration::from_millis(500) + 3 * transfer + 40 * network.delay_max;
    ensure(took <= max, "bounded latency with a slow follower", || {
        format!("a command took {took:?}, but the limit is {max:?}")
    })
}
