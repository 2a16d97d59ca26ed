//! The watchdog, which notices what has stopped making progress.
//!
//! A thread that hangs cannot say so. Therefore the watchdog only looks at counters that the other threads
//! publish, and never waits for a main loop, a state machine or the disk. Once a second, and before each
//! status, it computes a list of [conditions](crate::health), which replaces the last one.
//!
//! A second thread [uses the disk](DiskProbe) regularly, so that a fault shows on an idle server too.

mod disk_probe;
mod progress;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use self::{
    disk_probe::{DiskProbe, DiskStatus, PROBE_INTERVAL},
    progress::{CheckTime, LagTimer, StallTimer},
};
use super::{MetadataStore, Peers, Verifier, Workers, verification::ADVICE};
use crate::{
    consensus::{NodeId, StateRole, Term},
    data_dir::DataDir,
    env::{Instant, sync::Mutex},
    group::{GroupId, MAIN_NAME, METADATA_NAME},
    health::{Conditions, Kind, event},
    log::DiskUsage,
    metadata::{MemberState, ServerId},
    node::{NodeStatus, internals::Call, internals::HandleExt as _},
    replica::{GroupConfig, Replica, Replicas},
};

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Work counts as stalled after this many election timeouts without progress, but not before
/// [`STALL_TIME_MIN`].
const STALL_TIMEOUTS: u32 = 5;
const STALL_TIME_MIN: Duration = Duration::from_secs(5);

/// The kinds of conditions that a check computes.
const KINDS: &[Kind] = &[
    Kind::DiskStalled,
    Kind::DiskFailed,
    Kind::DiskSlow,
    Kind::Stopped,
    Kind::StateMachineFailed,
    Kind::ReplicaStalled,
    Kind::ReadStalled,
    Kind::LeaderUnreachable,
    Kind::CatchingUp,
    Kind::ReplicasDiverged,
    Kind::GroupNotStarted,
    Kind::FollowerBehind,
    Kind::RemovalDelayed,
];

/// What the watchdog remembers between its checks.
struct Timers {
    time: CheckTime,
    last_check: Instant,
    disk: StallTimer,
    leader_link: StallTimer,
    background_reads: StallTimer,
    /// The values are boxed, because the nodes of a tree whose keys come in order stay half empty.
    replicas: BTreeMap<GroupId, Box<ReplicaMonitor>>,
}

/// The servers that cannot do their part, as far as this one knows.
#[derive(Default)]
pub(super) struct UnhealthyServers {
    /// Whether this server can do it in no group.
    pub(super) is_server_unhealthy: bool,
    pub(super) in_groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

/// One check.
struct Check<'a> {
    watchdog: &'a Watchdog,
    time: CheckTime,
    found: Vec<(Conditions, Kind, String)>,
    unhealthy: UnhealthyServers,
    /// For each server, the groups that this one leads and in which the other makes no progress.
    behind: BTreeMap<ServerId, Vec<GroupId>>,
}

impl Timers {
    fn new(config: &GroupConfig) -> Self {
        let election_timeout = config.node.tick.saturating_mul(config.raft.election_ticks);
        let stall_time = election_timeout.saturating_mul(STALL_TIMEOUTS).max(STALL_TIME_MIN);
        Self {
            time: CheckTime { now: Duration::ZERO, stall_time },
            last_check: Instant::now(),
            disk: StallTimer::default(),
            leader_link: StallTimer::default(),
            background_reads: StallTimer::default(),
            replicas: BTreeMap::new(),
        }
    }

    /// Advances the time. If the whole process was paused, the other threads could not make progress either,
    /// so most of that time does not count.
    fn advance(&mut self) -> CheckTime {
        let before = std::mem::replace(&mut self.last_check, Instant::now());
        self.time.now += (self.last_check - before).min(2 * INTERVAL);
        self.time
    }
}

/// Raises the conditions for what has stopped making progress.
pub(crate) struct Watchdog {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    verifier: Arc<Verifier>,
    conditions: Conditions,
    /// How many log lines this server has dropped since the last check.
    dropped_lines: Arc<AtomicU64>,
    disk: Arc<Mutex<DiskStatus>>,
    timers: Mutex<Timers>,
}

impl Watchdog {
    pub(crate) fn new(
        metadata: &Arc<MetadataStore>,
        replicas: &Arc<Replicas>,
        peers: &Arc<Peers>,
        verifier: &Arc<Verifier>,
        conditions: &Conditions,
        dropped_lines: Arc<AtomicU64>,
    ) -> Self {
        Self {
            metadata: Arc::clone(metadata),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            verifier: Arc::clone(verifier),
            conditions: conditions.clone(),
            dropped_lines,
            disk: Arc::default(),
            timers: Mutex::new(Timers::new(replicas.config())),
        }
    }

    /// Starts the threads of the watchdog, which calls `after_check` after each of its regular checks.
    pub(crate) fn start(
        self: Arc<Self>,
        threads: &mut Workers,
        directory: &DataDir,
        after_check: impl Fn() + Send + 'static,
    ) -> io::Result<()> {
        let mut probe = DiskProbe::new(&self, directory);
        probe.measure();
        threads.repeat("quorate-disk-probe", PROBE_INTERVAL, move || probe.run())?;
        threads.repeat("quorate-watchdog", INTERVAL, move || {
            self.check_progress();
            after_check();
            INTERVAL
        })
    }

    pub(super) fn disk_usage(&self) -> DiskUsage {
        self.disk.lock().usage
    }

    /// Brings the conditions up to date that no other thread can raise, and returns who cannot do their part.
    pub(super) fn check_progress(&self) -> UnhealthyServers {
        let timers = &mut *self.timers.lock();
        let mut check = Check {
            watchdog: self,
            time: timers.advance(),
            found: Vec::new(),
            unhealthy: UnhealthyServers::default(),
            behind: BTreeMap::new(),
        };
        check.disk(&mut timers.disk);
        check.fsync_latency();
        check.replicas(&mut timers.replicas);
        check.leader_link(&mut timers.leader_link);
        check.background_reads(&mut timers.background_reads);
        check.followers();
        check.groups();
        if self.dropped_lines.swap(0, Ordering::Relaxed) > 0 {
            let message = "this server drops log lines, because its logger is blocked or panics: check the program that reads the log";
            event!(self.conditions, "log_lines_dropped", "{message}");
        }
        if let Some(transport) = &self.peers.transport {
            transport.check_credentials();
        }
        self.conditions.replace(KINDS, &check.found);
        check.unhealthy
    }
}

impl Check<'_> {
    /// Adds a condition of a group.
    fn add(&mut self, group: &str, kind: Kind, message: String) {
        self.found.push((self.watchdog.conditions.of_group(group), kind, message));
    }

    fn mark_unhealthy(&mut self, group: GroupId, server: ServerId) {
        self.unhealthy.in_groups.entry(group).or_default().insert(server.node_id());
    }

    fn replicas(&mut self, monitors: &mut BTreeMap<GroupId, Box<ReplicaMonitor>>) {
        let Watchdog { metadata, replicas, .. } = self.watchdog;
        let own = metadata.server;
        let slots = replicas.slots();
        let mut running = Vec::with_capacity(slots.len());
        for slot in slots {
            // After the end of the server, this says why it has stopped.
            let last =
                || (slot.group == GroupId::MAIN && replicas.stop_reason().is_some()).then(|| replicas.main());
            let Some(replica) = slot.replica().or_else(last) else { continue };
            running.push(slot.group);
            if !self.replica(&slot.name, &replica, monitors.entry(slot.group).or_default()) {
                self.mark_unhealthy(slot.group, own);
            }
        }
        monitors.retain(|group, _| running.binary_search(group).is_ok());
        for (group, placement) in metadata.snapshot().groups.groups() {
            if placement.replica_on(own).is_none() || running.binary_search(&group).is_ok() {
                continue;
            }
            self.mark_unhealthy(group, own);
            let name = &placement.name;
            let slot = replicas.slot(group);
            if let Some(reason) = slot.as_ref().and_then(|slot| slot.failure()) {
                self.add(
                    name,
                    Kind::Stopped,
                    format!("this replica does not start before the server is restarted, and has {reason}"),
                );
            } else if slot.is_some() || !metadata.has_synced() {
                // A program cannot start its groups before the metadata are current.
                self.add(name, Kind::CatchingUp, "this replica has not been started yet".to_owned());
            } else {
                let message = format!(
                    "the group {name} must have a replica on this server, but this program does not start it: call \
                     `server.group({name:?}).start(…)` on every server"
                );
                self.add(name, Kind::GroupNotStarted, message);
            }
        }
    }

    /// Checks that this server can send to the leader of the main group. Each direction has its own
    /// connection, so a follower may still hear the heartbeats of a leader that gets none of its answers.
    fn leader_link(&mut self, timer: &mut StallTimer) {
        let Watchdog { metadata, replicas, peers, .. } = self.watchdog;
        let is_connected = |leader: &NodeId| {
            *leader == metadata.server.node_id()
                || peers
                    .transport
                    .as_ref()
                    .is_none_or(|transport| transport.connected_peers().contains(leader))
        };
        let leader = replicas.main_status().core.leader.filter(|leader| !is_connected(leader));
        if let Some((leader, _)) = leader.zip(timer.observe(leader.map(|leader| leader.0), self.time)) {
            self.mark_unhealthy(GroupId::MAIN, metadata.server);
            let message = format!(
                "this server hears its leader {leader}, but cannot send to it, so it falls behind and cannot pass on requests: check \
                 the network and the firewall between them"
            );
            self.add(MAIN_NAME, Kind::LeaderUnreachable, message);
        }
    }

    /// Checks that reads in the background end. They do not hold up a replica, so nothing else shows that
    /// they hang.
    fn background_reads(&mut self, timer: &mut StallTimer) {
        let replicas = &self.watchdog.replicas;
        if let Some(lasted) = timer.observe(replicas.background_read_progress(), self.time) {
            let count = replicas.background_reads();
            let message = format!(
                "no read in the background has ended for {lasted:.0?}, and {count} are in progress: unless they are meant to \
                 take this long, look for an endless loop, a lock or a slow disk. Only a restart ends a read that hangs"
            );
            self.found.push((self.watchdog.conditions.clone(), Kind::ReadStalled, message));
        }
    }

    /// Adds one condition for each server that makes no progress, in however many groups.
    fn followers(&mut self) {
        for (server, groups) in &self.behind {
            let Some((group, others)) = groups.split_first() else { continue };
            let group = self.watchdog.metadata.describe(*group);
            let more = others.len();
            let more = if more == 0 { String::new() } else { format!(" and in {more} more") };
            let message = format!(
                "{server} does not keep up with the log in {group}{more}, and makes no progress: check its status, its disk and its network"
            );
            self.found.push((
                self.watchdog.conditions.about(server.node_id()),
                Kind::FollowerBehind,
                message,
            ));
        }
    }

    /// Adds the conditions of groups that work, but need an operator.
    fn groups(&mut self) {
        for difference in self.watchdog.verifier.differences() {
            let message = format!("a comparison has found that {difference}: {ADVICE}");
            self.add(&difference.group, Kind::ReplicasDiverged, message);
        }
        let leads = self.watchdog.metadata.leads();
        let metadata = self.watchdog.metadata.snapshot();
        let mut leaving = metadata.members.in_state(MemberState::Leaving);
        if leads
            && let Some((server, reason)) =
                leaving.find_map(|server| Some((server, metadata.groups.removal_blocker(server)?)))
        {
            let message = format!("the cluster cannot remove {server} yet: {reason}");
            self.found.push((self.watchdog.conditions.clone(), Kind::RemovalDelayed, message));
        }
    }
}

/// What the watchdog remembers about a replica.
#[derive(Default)]
struct ReplicaMonitor {
    /// A later replica of the group on this server has another id.
    node: Option<NodeId>,
    /// The end of its log when it has found a leader, or that leader's commit index. Until it has applied
    /// that, its state may be of any age, and nobody knows whether it works.
    backlog: Option<u64>,
    /// Whether the last check has found nothing wrong with it or its followers.
    is_healthy: bool,
    calls: StallTimer,
    /// For syncs of a state on disk that run on another thread.
    syncs: StallTimer,
    ticks: StallTimer,
    applied: LagTimer,
    /// The term to which `followers` belong.
    term: Term,
    followers: Vec<(NodeId, FollowerMonitor)>,
}

/// What the watchdog remembers about a follower of a replica.
#[derive(Clone, Copy, Default)]
struct FollowerMonitor {
    lag: LagTimer,
    progress: StallTimer,
}

impl Check<'_> {
    /// Checks whether a replica of the group with this name makes progress, and on a leader also whether its
    /// followers do. Returns whether it does its part.
    fn replica(&mut self, name: &str, replica: &Replica, monitor: &mut ReplicaMonitor) -> bool {
        let call = replica.node.current_call();
        let in_call = monitor.calls.observe(call.map(|(_, progress)| progress), self.time);
        let in_sync = monitor.syncs.observe(replica.node.current_sync(), self.time);
        // A server may have thousands of quiesced replicas, so do not even copy their statuses.
        if monitor.is_healthy
            && call.is_none()
            && in_sync.is_none()
            && monitor.node == Some(replica.id())
            && replica.node.is_idle()
        {
            monitor.ticks = StallTimer::default();
            for (_, follower) in &mut monitor.followers {
                follower.progress = StallTimer::default();
            }
            return true;
        }
        let status = replica.node.status();
        if monitor.node != Some(status.core.id) {
            *monitor = ReplicaMonitor { node: Some(status.core.id), ..ReplicaMonitor::default() };
        }
        let without_tick =
            monitor.ticks.observe((!status.is_quiesced).then_some(status.counters.ticks), self.time);
        let stall = match (in_call, in_sync) {
            (_, Some(lasted)) => Some((Some(Call::Sync), lasted)),
            (Some(lasted), None) => Some((call.map(|(call, _)| call), lasted)),
            (None, None) => without_tick.map(|lasted| (None, lasted)),
        };
        // The status of a replica that does not run says nothing about its followers.
        let is_running = self.is_running(name, &status, stall, replica.node.last_applied().0);
        // A replica also falls behind while it does not run.
        monitor.applied.observe(status.applied(), status.leader_commit.0, self.time);
        let has_caught_up = is_running && self.has_caught_up(name, &status, monitor);
        let all_keep_up = is_running && self.followers_keep_up(replica.group, &status, monitor);
        // The node raises the conditions for a missing leader and a full disk itself.
        let works = has_caught_up && status.core.leader.is_some() && !status.is_storage_full;
        monitor.is_healthy = works && all_keep_up;
        works
    }

    /// `stall` says for how long the replica has made no progress, and in which call to its state machine.
    fn is_running(
        &mut self,
        name: &str,
        status: &NodeStatus,
        stall: Option<(Option<Call>, Duration)>,
        reached: u64,
    ) -> bool {
        let (kind, message) = match (&status.stopped, stall, &status.failure) {
            (Some(reason), ..) => {
                self.unhealthy.is_server_unhealthy |= [MAIN_NAME, METADATA_NAME].contains(&name);
                (Kind::Stopped, format!("this node cannot continue, and has {reason}"))
            }
            // A large snapshot takes this long, and a restart would only begin it again.
            (_, Some((Some(Call::Restore), lasted)), _) => {
                (Kind::CatchingUp, format!("this replica has been loading a snapshot for {lasted:.0?}"))
            }
            (_, Some((Some(call), lasted)), _) => (
                Kind::ReplicaStalled,
                format!(
                    "the state machine has been stuck in `{}` for {lasted:.0?}, after index {reached} of the log: look for an endless \
                     loop, a lock or a slow disk. A restart calls it again, so correct the cause first",
                    call.name()
                ),
            ),
            (_, Some((None, lasted)), _) => (
                Kind::ReplicaStalled,
                format!(
                    "this replica has not run for {lasted:.0?}: check whether the disk hangs or the machine is overloaded"
                ),
            ),
            (None, None, Some(failure)) => {
                (Kind::StateMachineFailed, format!("cannot apply the log: {failure}"))
            }
            (None, None, None) => return true,
        };
        self.add(name, kind, message);
        false
    }

    fn has_caught_up(&mut self, name: &str, status: &NodeStatus, monitor: &mut ReplicaMonitor) -> bool {
        let applied = status.applied();
        let last = status.core.last_index.max(status.leader_commit).0;
        // The leader may replace the end of the log by fewer entries.
        monitor.backlog = status.core.leader.map(|_| monitor.backlog.unwrap_or(last).min(last));
        // A new replica needs the log up to the entry that has added it. Without current metadata, the server
        // does not know which groups it must run.
        let has_started = monitor.backlog.is_some_and(|backlog| applied >= backlog && applied > 0)
            && status.core.membership.contains(status.core.id)
            && self.watchdog.metadata.has_synced();
        // Without a leader, the node raises a condition itself.
        if (has_started && !monitor.applied.is_late)
            || (status.core.leader.is_none() && status.counters.leader_changes > 0)
        {
            return true;
        }
        let message = format!(
            "this replica is catching up, and has applied {applied} of {last} entries: if that does not end, check whether it \
             has a leader, and whether its state machine, its disk or its network is too slow"
        );
        self.add(name, Kind::CatchingUp, message);
        false
    }

    /// Returns whether all followers keep up with this replica, if it is the leader.
    fn followers_keep_up(
        &mut self,
        group: GroupId,
        status: &NodeStatus,
        monitor: &mut ReplicaMonitor,
    ) -> bool {
        let core = &status.core;
        let is_same_term = std::mem::replace(&mut monitor.term, core.hard_state.term) == monitor.term;
        let mut before = std::mem::take(&mut monitor.followers);
        before.retain(|_| is_same_term && core.role == StateRole::Leader);
        let mut all_keep_up = true;
        for (node, progress) in core.progress.iter().filter(|(node, _)| *node != core.id) {
            // A new member may take long to get the state. It says so itself, and has no vote yet.
            if progress.matched.0 == 0 && !core.membership.voters.contains(*node) {
                continue;
            }
            let mut follower =
                before.iter().find(|(known, _)| known == node).map(|it| it.1).unwrap_or_default();
            let matched = progress.matched.0;
            let commit = core.hard_state.commit.0;
            let is_late = follower.lag.observe(matched, commit, self.time);
            let is_silent = status.silent_members.contains(node);
            // Advice about its disk would mislead if a follower is down, receives a snapshot, or is catching
            // up. If either of the last two takes too long, the follower warns itself.
            let must_advance = matched < commit && !is_silent && progress.snapshot.is_none();
            if follower.progress.observe(must_advance.then_some(matched), self.time).is_some() {
                self.behind.entry(ServerId::of(*node)).or_default().push(group);
            }
            monitor.followers.push((*node, follower));
            if is_late || is_silent {
                self.mark_unhealthy(group, ServerId::of(*node));
                all_keep_up = false;
            }
        }
        all_keep_up
    }
}

impl Check<'_> {
    /// Checks the fsync latency against the limit that `Config::election_ticks` documents.
    fn fsync_latency(&mut self) {
        let GroupConfig { raft, node } = self.watchdog.replicas.config();
        let election_timeouts = if raft.pre_vote { 4 } else { 2 };
        let limit = node.tick.saturating_mul(raft.election_ticks).saturating_mul(election_timeouts);
        let fsync_time = self.watchdog.disk.lock().fsync_time;
        if fsync_time > limit {
            let message = format!(
                "the disk is too slow: an fsync takes {fsync_time:.1?}, and elections may fail above {limit:.1?}; check \
                 the disk"
            );
            self.found.push((self.watchdog.conditions.clone(), Kind::DiskSlow, message));
        }
    }

    fn disk(&mut self, probes: &mut StallTimer) {
        let DiskStatus { running, error, .. } = self.watchdog.disk.lock().clone();
        let stalled = probes.observe(running, self.time).map(|lasted| {
            format!(
                "the disk has finished no write for {lasted:.0?}, so this server acknowledges nothing: check the \
                 disk, and replace this server if it does not recover"
            )
        });
        let failed = error.map(|error| format!("this server cannot store its data: {error}"));
        for (kind, message) in [(Kind::DiskStalled, stalled), (Kind::DiskFailed, failed)] {
            self.unhealthy.is_server_unhealthy |= message.is_some();
            self.found.extend(message.map(|message| (self.watchdog.conditions.clone(), kind, message)));
        }
    }
}
