//! The watchdog, which notices what has stopped making progress.
//!
//! A thread that hangs cannot say so. Therefore the watchdog only looks at counters that the other threads publish, and never
//! waits for a main loop, a state machine or the disk. Once a second, and before each status, it computes a list of
//! [conditions](crate::health), which replaces the last one.
//!
//! | module | what |
//! |---|---|
//! | [`disk`] | a second thread that uses the disk regularly, so that a fault shows on an idle server too |
//! | [`replica`] | judges one replica, and on a leader also its followers |
//! | [`progress`] | measures for how long a counter stands still or stays behind |

mod disk;
mod progress;
mod replica;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

pub(super) use self::disk::DiskStatus;
use self::{
    disk::DiskProbe,
    progress::{CheckTime, StallTimer},
    replica::ReplicaMonitor,
};
use super::{Cluster, Workers, verification};
use crate::{
    consensus::NodeId,
    data_dir::DataDir,
    env::Instant,
    group::{GroupId, MAIN_NAME},
    health::{Conditions, Kind, event},
    metadata::MemberState,
    replica::GroupConfig,
};

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Work counts as stalled after this many election timeouts without progress, but not before [`STALL_TIME_MIN`].
const STALL_TIMEOUTS: u32 = 5;
const STALL_TIME_MIN: Duration = Duration::from_secs(5);

/// The kinds of conditions that a check computes.
const KINDS: &[Kind] = &[
    Kind::DiskStalled,
    Kind::DiskFailed,
    Kind::Stopped,
    Kind::StateFailed,
    Kind::ReplicaStalled,
    Kind::LeaderUnreachable,
    Kind::CatchingUp,
    Kind::ReplicasDiffer,
    Kind::GroupNotStarted,
    Kind::FollowerBehind,
    Kind::RemovalDelayed,
];

/// What the watchdog remembers between its checks.
pub(super) struct Watchdog {
    time: CheckTime,
    last_check: Instant,
    disk: StallTimer,
    leader_link: StallTimer,
    replicas: BTreeMap<GroupId, ReplicaMonitor>,
}

/// The servers that cannot do their part, as far as this one knows.
#[derive(Default)]
pub(super) struct Impaired {
    /// Whether this server can do it in no group.
    pub(super) is_server_impaired: bool,
    pub(super) in_groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

/// One check.
struct Check<'a> {
    cluster: &'a Cluster,
    time: CheckTime,
    found: Vec<(Conditions, Kind, String)>,
    impaired: Impaired,
    /// For each server, the groups that this one leads and in which the other is behind.
    behind: BTreeMap<NodeId, Vec<GroupId>>,
}

impl Watchdog {
    pub(super) fn new(config: &GroupConfig) -> Self {
        let election_timeout = config.node.tick.saturating_mul(config.raft.election_ticks);
        let stall_time = election_timeout.saturating_mul(STALL_TIMEOUTS).max(STALL_TIME_MIN);
        Self {
            time: CheckTime { now: Duration::ZERO, stall_time },
            last_check: Instant::now(),
            disk: StallTimer::default(),
            leader_link: StallTimer::default(),
            replicas: BTreeMap::new(),
        }
    }

    /// Advances the time. If the whole process was paused, the other threads could not make progress either, so most of
    /// that time does not count.
    fn advance(&mut self) -> CheckTime {
        let before = std::mem::replace(&mut self.last_check, Instant::now());
        self.time.now += (self.last_check - before).min(2 * INTERVAL);
        self.time
    }
}

impl Cluster {
    /// Starts the threads of the watchdog.
    pub(crate) fn start_watchdog(
        self: &Arc<Self>,
        threads: &mut Workers,
        directory: &DataDir,
    ) -> io::Result<()> {
        let (mut probe, cluster) = (DiskProbe::new(self, directory), Arc::clone(self));
        threads.repeat("quorate-disk-probe", disk::INTERVAL, move || probe.run(&cluster))?;
        let cluster = Arc::clone(self);
        threads.repeat("quorate-watchdog", INTERVAL, move || {
            cluster.check_progress();
            cluster.refresh_status();
            INTERVAL
        })
    }

    /// Brings the conditions up to date that no other thread can raise, and returns who cannot do their part.
    pub(super) fn check_progress(&self) -> Impaired {
        let watchdog = &mut *self.watchdog.lock();
        let (time, found, behind) = (watchdog.advance(), Vec::new(), BTreeMap::new());
        let mut check = Check { cluster: self, time, found, impaired: Impaired::default(), behind };
        check.disk(&mut watchdog.disk);
        check.replicas(&mut watchdog.replicas);
        check.leader_link(&mut watchdog.leader_link);
        check.followers();
        check.groups();
        if self.context.dropped_lines.swap(0, Ordering::Relaxed) > 0 {
            let message = "this server drops log lines, because its logger is blocked or panics: check the program that reads the log";
            event!(self.context.conditions, "log_lines_dropped", "{message}");
        }
        if let Some(transport) = &self.context.transport {
            transport.check_credentials();
        }
        self.context.conditions.replace(KINDS, &check.found);
        check.impaired
    }
}

impl Check<'_> {
    /// Adds a condition of a group.
    fn add(&mut self, group: &str, kind: Kind, message: String) {
        self.found.push((self.cluster.context.conditions.of_group(group), kind, message));
    }

    fn impair(&mut self, group: GroupId, server: NodeId) {
        self.impaired.in_groups.entry(group).or_default().insert(server);
    }

    fn replicas(&mut self, monitors: &mut BTreeMap<GroupId, ReplicaMonitor>) {
        let (cluster, own) = (self.cluster, self.cluster.context.server);
        let slots: Vec<_> = cluster.slots.read().values().cloned().collect();
        let mut running = Vec::with_capacity(slots.len());
        for slot in slots {
            // After the end of the server, this says why it has stopped.
            let last = || {
                (slot.group == GroupId::MAIN && cluster.stop_reason().is_some())
                    .then(|| cluster.main_replica())
            };
            let Some(replica) = slot.replica().or_else(last) else { continue };
            running.push(slot.group);
            if !self.replica(&slot.name, &replica, monitors.entry(slot.group).or_default()) {
                self.impair(slot.group, own);
            }
        }
        monitors.retain(|group, _| running.binary_search(group).is_ok());
        let missing: Vec<_> = {
            let groups = &cluster.context.metadata.read().groups;
            let here = groups.groups().filter(|(_, placement)| placement.replica_on(own).is_some());
            let missing = here.filter(|(group, _)| running.binary_search(group).is_err());
            missing.map(|(group, placement)| (group, placement.name.clone())).collect()
        };
        for (group, name) in missing {
            self.impair(group, own);
            if cluster.slot(group).is_some() {
                self.add(&name, Kind::CatchingUp, "this replica has not been started yet".to_owned());
            } else {
                let message = format!(
                    "the group {name} must have a replica on this server, but this program does not start it: call \
                     `server.group({name:?}).start(…)` on every server"
                );
                self.add(&name, Kind::GroupNotStarted, message);
            }
        }
    }

    /// Checks that this server can send to the leader of the main group. Each direction has its own connection, so a follower may
    /// still hear the heartbeats of a leader that gets none of its answers.
    fn leader_link(&mut self, timer: &mut StallTimer) {
        let context = &self.cluster.context;
        let is_connected = |leader: &NodeId| {
            *leader == context.server
                || context.transport.as_ref().is_none_or(|transport| transport.is_connected(*leader))
        };
        let leader = self.cluster.main_status().core.leader.filter(|leader| !is_connected(leader));
        if let Some((leader, _)) = leader.zip(timer.observe(leader.map(|leader| leader.0), self.time)) {
            self.impair(GroupId::MAIN, context.server);
            let message = format!(
                "this server hears its leader {leader}, but cannot send to it, so it falls behind and cannot pass on requests: check \
                 the network and the firewall between them"
            );
            self.add(MAIN_NAME, Kind::LeaderUnreachable, message);
        }
    }

    /// Adds one condition for each server that is behind, in however many groups.
    fn followers(&mut self) {
        for (server, groups) in &self.behind {
            let Some((group, others)) = groups.split_first() else { continue };
            let (group, more) = (self.cluster.describe(*group), others.len());
            let more = if more == 0 { String::new() } else { format!(" and in {more} more") };
            let message = format!(
                "{server} does not keep up with the log in {group}{more}: check its status, its disk and its network"
            );
            self.found.push((self.cluster.context.conditions.about(*server), Kind::FollowerBehind, message));
        }
    }

    /// Adds the conditions of groups that work, but need an operator.
    fn groups(&mut self) {
        for difference in self.cluster.differences() {
            let message = format!("a comparison has found that {difference}: {}", verification::ADVICE);
            self.add(&difference.group, Kind::ReplicasDiffer, message);
        }
        let (context, leads) = (&self.cluster.context, self.cluster.metadata_replica.leads());
        let metadata = context.metadata.read();
        let mut leaving = metadata.members.in_state(MemberState::Leaving).filter(|_| leads);
        if let Some((server, reason)) =
            leaving.find_map(|server| Some((server, metadata.groups.why_needed(server)?)))
        {
            let message = format!("the cluster cannot remove {server} yet: {reason}");
            self.found.push((context.conditions.clone(), Kind::RemovalDelayed, message));
        }
    }
}
