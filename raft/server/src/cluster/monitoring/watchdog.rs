//! The watchdog, which detects components that have stopped making progress.
//!
//! A hung thread cannot report its own stall, so the watchdog only reads counters that other threads publish,
//! and never blocks on a main loop, a state machine or the disk. It recomputes its
//! [conditions](crate::health) once per second and before each status report.
//!
//! A second thread [probes the disk](DiskProbe) periodically, so that faults are detected even on an idle
//! server.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    disk_probe::{DiskProbe, DiskStatus, PROBE_INTERVAL},
    progress::{CheckTime, LagTimer, StallTimer},
};
use crate::{
    cluster::divergence::{ADVICE, Verifier},
    consensus::{LogIndex, NodeId, StateRole, Term},
    data_dir::DataDir,
    env::{Instant, sync::Mutex},
    group::{GroupId, MAIN_NAME, METADATA_NAME},
    health::{Conditions, Kind, event},
    log::{DiskLog, DiskUsage},
    metadata::{MemberState, ServerId},
    node::{
        NodeStatus,
        internals::{Call, HandleExt as _},
    },
    replica::{GroupConfig, Replica, Replicas},
    services::{CHECK_INTERVAL, MetadataStore, Peers, Services, Workers},
    util::{blocking_pool::BlockingPool, list},
};

/// Work counts as stalled after this many election timeouts without progress, but not before
/// [`STALL_TIME_MIN`].
const STALL_TIMEOUTS: u32 = 5;
const STALL_TIME_MIN: Duration = Duration::from_secs(5);

/// The condition kinds that the watchdog owns.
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
    Kind::WaitingForServers,
];

/// Watchdog state carried between checks.
struct Timers {
    time: CheckTime,
    last_check: Instant,
    disk: StallTimer,
    leader_link: StallTimer,
    background_reads: StallTimer,
    /// The stalled peers that the last check found.
    behind: BTreeMap<ServerId, Vec<Stall>>,
    /// Values are boxed to save memory, because B-tree nodes stay half empty when keys are inserted in order.
    replicas: BTreeMap<GroupId, Box<ReplicaMonitor>>,
}

/// The servers that this server considers unhealthy.
#[derive(Default)]
pub(super) struct UnhealthyServers {
    /// Whether this server is unhealthy in all groups.
    pub(super) is_server_unhealthy: bool,
    pub(super) in_groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

/// State of a single watchdog pass.
struct Check<'a> {
    watchdog: &'a Watchdog,
    time: CheckTime,
    found: Vec<(Conditions, Kind, String)>,
    unhealthy: UnhealthyServers,
    /// For each peer, the locally led groups in which it is making no progress.
    behind: BTreeMap<ServerId, Vec<Stall>>,
}

/// A follower that is making no progress, and the last entry that it has acknowledged.
struct Stall {
    group: GroupId,
    node: NodeId,
    matched: LogIndex,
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
            behind: BTreeMap::new(),
            replicas: BTreeMap::new(),
        }
    }

    /// Advances the watchdog's clock. The step is capped, because if the whole process was paused, the other
    /// threads could not make progress either.
    fn advance(&mut self) -> CheckTime {
        let before = std::mem::replace(&mut self.last_check, Instant::now());
        self.time.now += (self.last_check - before).min(2 * CHECK_INTERVAL);
        self.time
    }
}

/// Raises conditions for components that have stopped making progress.
pub(crate) struct Watchdog {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    config: Arc<GroupConfig>,
    read_threads: Arc<BlockingPool>,
    peers: Arc<Peers>,
    verifier: Arc<Verifier>,
    conditions: Conditions,
    /// How many log lines this server has dropped since the last check.
    dropped_lines: Arc<AtomicU64>,
    disk: Arc<Mutex<DiskStatus>>,
    timers: Mutex<Timers>,
}

impl Watchdog {
    pub(crate) fn new(services: &Services, verifier: &Arc<Verifier>, dropped_lines: Arc<AtomicU64>) -> Self {
        let Services { metadata, replicas, config, peers, stores, conditions, .. } = services.clone();
        Self {
            metadata,
            replicas,
            config,
            read_threads: stores.read_threads,
            peers,
            verifier: Arc::clone(verifier),
            conditions,
            dropped_lines,
            disk: Arc::default(),
            timers: Mutex::new(Timers::new(&services.config)),
        }
    }

    /// Starts the watchdog threads. `after_check` is called after each periodic check.
    pub(crate) fn start(
        self: Arc<Self>,
        threads: &mut Workers,
        directory: &DataDir,
        services: &Services,
        after_check: impl Fn() + Send + 'static,
    ) -> io::Result<()> {
        let mut probe = DiskProbe::new(services, directory, &self.disk);
        probe.measure();
        threads.repeat("quorate-disk-probe", PROBE_INTERVAL, move || probe.run())?;
        threads.repeat("quorate-watchdog", CHECK_INTERVAL, move || {
            self.check_progress();
            after_check();
            CHECK_INTERVAL
        })
    }

    pub(super) fn disk_usage(&self) -> DiskUsage {
        self.disk.lock().usage
    }

    /// Updates the disk usage now, instead of at the next probe.
    pub(crate) fn measure_disk(&self, log: &DiskLog) {
        if let Some(usage) = log.disk_usage() {
            self.disk.lock().usage = usage;
        }
    }

    /// Updates the conditions that no other thread can raise, and returns the unhealthy servers.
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
        check.first_majority();
        check.background_reads(&mut timers.background_reads);
        check.followers(&mut timers.behind);
        check.groups();
        if self.dropped_lines.swap(0, Ordering::Relaxed) > 0 {
            let message = "dropping log lines because the logger is blocked or panicking; check the process that \
                 reads the log";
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
    /// Adds a group-scoped condition.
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
            // Once the server has stopped, check the main group's most recent replica, whose status says why.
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
                    format!("this replica will not start until the server is restarted; it {reason}"),
                );
            } else if slot.is_some() || !metadata.has_synced() {
                // The application cannot start its groups until the metadata is up to date.
                self.add(name, Kind::CatchingUp, "this replica has not been started yet".to_owned());
            } else {
                let message = format!(
                    "the group {name} must have a replica on this server, but the application has not \
                     started it; call `server.group({name:?}).start(…)` on every server"
                );
                self.add(name, Kind::GroupNotStarted, message);
            }
        }
    }

    /// Checks that this server can send to the main group's leader. Each direction uses its own connection,
    /// so a follower may still receive heartbeats from a leader that gets none of its responses.
    fn leader_link(&mut self, timer: &mut StallTimer) {
        let Watchdog { metadata, replicas, peers, .. } = self.watchdog;
        let is_connected = |leader: &NodeId| {
            *leader == metadata.server.node_id()
                || peers
                    .transport
                    .as_ref()
                    .is_none_or(|transport| transport.connected_peers().contains(leader))
        };
        let leader = replicas.main().node.status().core.leader.filter(|leader| !is_connected(leader));
        if let Some((leader, _)) = leader.zip(timer.observe(leader.map(|leader| leader.0), self.time)) {
            self.mark_unhealthy(GroupId::MAIN, metadata.server);
            let message = format!(
                "this server receives messages from leader {leader} but cannot send to it, so it is \
                 falling behind and cannot forward requests; check the network and firewall between them"
            );
            self.add(MAIN_NAME, Kind::LeaderUnreachable, message);
        }
    }

    /// Checks that a server that has had no leader since it started can reach a majority. Its operator may
    /// have tried to remove the other servers by changing its settings.
    fn first_majority(&mut self) {
        let Watchdog { metadata, peers, conditions, .. } = self.watchdog;
        let Some(transport) = &peers.transport else { return };
        if metadata.has_synced() || metadata.has_leader() {
            return;
        }
        let voters: BTreeSet<_> = metadata.status().core.membership.voters.nodes().collect();
        let connected = transport.connected_peers();
        let is_missing = |node: &&NodeId| **node != metadata.server.node_id() && !connected.contains(node);
        let missing: Vec<_> = voters.iter().filter(is_missing).collect();
        if missing.is_empty() || 2 * missing.len() < voters.len() {
            return;
        }
        let missing = list(missing.into_iter().map(|node| metadata.describe_server(ServerId::of(*node))));
        let message = format!(
            "this server has no majority without {missing}; start them (a shorter `cluster` list removes no \
             server, and `quorate remove` needs a majority), or run `quorate recover` if they are \
             permanently lost"
        );
        self.found.push((conditions.clone(), Kind::WaitingForServers, message));
    }

    /// Checks that background reads complete. They do not block a replica, so a hung read would otherwise go
    /// unnoticed.
    fn background_reads(&mut self, timer: &mut StallTimer) {
        let threads = &self.watchdog.read_threads;
        if let Some(lasted) = timer.observe(threads.progress(), self.time) {
            let count = threads.tasks();
            let message = format!(
                "no background read has completed for {lasted:.0?} ({count} in progress); if this is \
                 unexpected, look for an infinite loop, a held lock or a slow disk (only a restart aborts \
                 a hung read)"
            );
            self.found.push((self.watchdog.conditions.clone(), Kind::ReadStalled, message));
        }
    }

    /// Adds one condition per stalled peer, regardless of how many groups are affected.
    fn followers(&mut self, before: &mut BTreeMap<ServerId, Vec<Stall>>) {
        let has_advanced = |stall: &Stall| {
            let Some(replica) = self.watchdog.replicas.get(stall.group) else { return false };
            let followers = replica.node.status().core.progress;
            followers.iter().any(|(node, progress)| *node == stall.node && progress.matched > stall.matched)
        };
        for (server, stalls) in &*before {
            if !self.behind.contains_key(server) && !stalls.iter().any(has_advanced) {
                self.watchdog
                    .conditions
                    .withdraw(Kind::FollowerBehind, |peer| peer == Some(server.node_id()));
            }
        }
        *before = std::mem::take(&mut self.behind);
        for (server, stalls) in &*before {
            let Some((first, others)) = stalls.split_first() else { continue };
            let group = self.watchdog.metadata.describe(first.group);
            let more = others.len();
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            let message = format!(
                "{server} is lagging in {group}{more} and making no progress; check its status, disk and \
                 network"
            );
            self.found.push((
                self.watchdog.conditions.about(server.node_id()),
                Kind::FollowerBehind,
                message,
            ));
        }
    }

    /// Adds conditions for groups that are working but need operator attention.
    fn groups(&mut self) {
        for divergence in self.watchdog.verifier.divergences() {
            let message = format!("{divergence}; {ADVICE}");
            self.add(&divergence.group, Kind::ReplicasDiverged, message);
        }
        let leads = self.watchdog.metadata.leads();
        self.watchdog.conditions.withdraw(Kind::RemovalDelayed, |_| !leads);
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

/// Per-replica watchdog state.
#[derive(Default)]
struct ReplicaMonitor {
    /// The monitored node. If the replica is recreated on this server, it has a different ID.
    node: Option<NodeId>,
    /// The greater of the replica's last index and the leader's commit index, taken when the replica found a
    /// leader. Until the replica has applied this index, its state may be arbitrarily stale and its health is
    /// unknown.
    backlog: Option<u64>,
    /// Whether the last check found the replica and its followers healthy.
    is_healthy: bool,
    calls: StallTimer,
    /// Tracks background syncs of an on-disk state machine.
    syncs: StallTimer,
    ticks: StallTimer,
    applied: LagTimer,
    /// The term to which `followers` belong.
    term: Term,
    followers: Vec<(NodeId, LagTimer)>,
}

impl Check<'_> {
    /// Checks that a replica, and its followers if it is the leader, are making progress. Returns whether the
    /// replica is healthy.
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
        // If a replica is not running, its status says nothing about its followers.
        let is_running = self.is_running(name, &status, stall, replica.node.last_applied().0);
        // Track the lag even while the replica is not running.
        monitor.applied.observe(status.applied(), status.leader_commit.0, self.time);
        let has_caught_up = is_running && self.has_caught_up(name, &status, monitor);
        let all_keep_up = is_running && self.followers_keep_up(replica.group, &status, monitor);
        // The node itself raises the conditions for a missing leader and a full disk.
        let works = has_caught_up && status.core.leader.is_some() && !status.is_storage_full;
        monitor.is_healthy = works && all_keep_up;
        works
    }

    /// Returns whether the replica is running, and adds a condition if not. For a stalled replica, `stall`
    /// holds the state machine call that it is stuck in, if any, and how long it has been stalled.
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
                (Kind::Stopped, format!("this node cannot continue and has {reason}"))
            }
            // Report a long restore as catching up, not as a stall. A large snapshot can take this long, and
            // a restart would only start the restore over.
            (_, Some((Some(Call::Restore), lasted)), _) => {
                (Kind::CatchingUp, format!("this replica has been loading a snapshot for {lasted:.0?}"))
            }
            (_, Some((Some(call), lasted)), _) => (
                Kind::ReplicaStalled,
                format!(
                    "the state machine has been stuck in `{}` for {lasted:.0?}, after index {reached}; \
                     look for an infinite loop, a held lock or a slow disk (a restart would only repeat \
                     the call)",
                    call.name()
                ),
            ),
            (_, Some((None, lasted)), _) => (
                Kind::ReplicaStalled,
                format!(
                    "this replica has not run for {lasted:.0?}; check for a hung disk or an overloaded \
                     machine"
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
        // Cap the backlog at `last`, because the leader may overwrite the log's tail with fewer entries.
        monitor.backlog = status.core.leader.map(|_| monitor.backlog.unwrap_or(last).min(last));
        // A new replica needs the log up to the entry that added it. Until the metadata is synced, the server
        // does not know which groups it must run.
        let has_started = monitor.backlog.is_some_and(|backlog| applied >= backlog && applied > 0)
            && status.core.membership.contains(status.core.id)
            && self.watchdog.metadata.has_synced();
        if has_started && !monitor.applied.is_late {
            return true;
        }
        // Do not report a replica that has lost its leader, because the node raises a condition for that
        // itself.
        if status.core.leader.is_none() && status.counters.leader_changes > 0 {
            self.watchdog.conditions.of_group(name).withdraw(Kind::CatchingUp, |_| true);
            return true;
        }
        let message = if applied < last {
            format!(
                "this replica is catching up and has applied {applied} of {last} entries; if this persists, \
                 check for a missing leader or a slow state machine, disk or network"
            )
        } else {
            "this replica is starting, and no leader has confirmed yet that it is up to date; if this persists, \
             check for a missing leader"
                .to_owned()
        };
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
            // Skip a new member, which can take a long time to receive the state. It reports that delay
            // itself, and is not a voter yet.
            if progress.matched.0 == 0 && !core.membership.voters.contains(*node) {
                continue;
            }
            let mut lag = before.iter().find(|(known, _)| known == node).map(|it| it.1).unwrap_or_default();
            let is_late = lag.observe(progress.matched.0, core.hard_state.commit.0, self.time);
            let is_silent = status.unresponsive_members.contains(node);
            if status.stalled_members.contains(node) {
                self.behind.entry(ServerId::of(*node)).or_default().push(Stall {
                    group,
                    node: *node,
                    matched: progress.matched,
                });
            }
            monitor.followers.push((*node, lag));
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
        let GroupConfig { raft, node } = &*self.watchdog.config;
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
                "the disk has not completed a write for {lasted:.0?}, so this server cannot acknowledge \
                 entries; replace the server if the disk does not recover"
            )
        });
        let failed = error.map(|error| format!("this server cannot store its data: {error}"));
        for (kind, message) in [(Kind::DiskStalled, stalled), (Kind::DiskFailed, failed)] {
            self.unhealthy.is_server_unhealthy |= message.is_some();
            self.found.extend(message.map(|message| (self.watchdog.conditions.clone(), kind, message)));
        }
    }
}
