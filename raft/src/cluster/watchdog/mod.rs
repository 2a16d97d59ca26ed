//! The watchdog, which notices what has stopped making progress.
//!
//! A thread that hangs cannot say so. Therefore the watchdog only looks at counters that the other threads publish, and never
//! waits for a main loop, a state machine or the disk. Once a second, and before each status, it computes a list of
//! [conditions](crate::health), which replaces the last one.
//!
//! A second thread [uses the disk](DiskProbe) regularly, so that a fault shows on an idle server too.

mod progress;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use self::progress::{CheckTime, LagTimer, StallTimer};
use super::{ClusterAgent, Workers, verification};
use crate::{
    consensus::{NodeId, StateRole, StorageError, Term},
    data_dir::{DataDir, MetaFile},
    env::{File, FileSystem, Instant, OpenMode},
    group::{GroupId, MAIN_NAME, METADATA_NAME, server_of},
    health::{Conditions, Kind, event},
    log::internals::DiskUsage,
    metadata::MemberState,
    node::{NodeStatus, internals::Call},
    replica::{GroupConfig, Replica},
    util::resource_errors::is_exhausted,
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
pub(super) struct UnhealthyServers {
    /// Whether this server can do it in no group.
    pub(super) is_server_unhealthy: bool,
    pub(super) in_groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

/// One check.
struct Check<'a> {
    cluster: &'a ClusterAgent,
    time: CheckTime,
    found: Vec<(Conditions, Kind, String)>,
    unhealthy: UnhealthyServers,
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

impl ClusterAgent {
    /// Starts the threads of the watchdog.
    pub(crate) fn start_watchdog(
        self: &Arc<Self>,
        threads: &mut Workers,
        directory: &DataDir,
    ) -> io::Result<()> {
        let (mut probe, cluster) = (DiskProbe::new(self, directory), Arc::clone(self));
        threads.repeat("quorate-disk-probe", PROBE_INTERVAL, move || probe.run(&cluster))?;
        let cluster = Arc::clone(self);
        threads.repeat("quorate-watchdog", INTERVAL, move || {
            cluster.check_progress();
            cluster.refresh_status();
            INTERVAL
        })
    }

    /// Brings the conditions up to date that no other thread can raise, and returns who cannot do their part.
    pub(super) fn check_progress(&self) -> UnhealthyServers {
        let watchdog = &mut *self.watchdog.lock();
        let (time, found, behind) = (watchdog.advance(), Vec::new(), BTreeMap::new());
        let mut check = Check { cluster: self, time, found, unhealthy: UnhealthyServers::default(), behind };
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
        check.unhealthy
    }
}

impl Check<'_> {
    /// Adds a condition of a group.
    fn add(&mut self, group: &str, kind: Kind, message: String) {
        self.found.push((self.cluster.context.conditions.of_group(group), kind, message));
    }

    fn mark_unhealthy(&mut self, group: GroupId, server: NodeId) {
        self.unhealthy.in_groups.entry(group).or_default().insert(server);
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
                self.mark_unhealthy(slot.group, own);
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
            self.mark_unhealthy(group, own);
            // A program cannot start its groups before the metadata are current.
            if cluster.slot(group).is_some() || !cluster.context.metadata.has_synced() {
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
                || context
                    .transport
                    .as_ref()
                    .is_none_or(|transport| transport.connected_peers().contains(leader))
        };
        let leader = self.cluster.main_status().core.leader.filter(|leader| !is_connected(leader));
        if let Some((leader, _)) = leader.zip(timer.observe(leader.map(|leader| leader.0), self.time)) {
            self.mark_unhealthy(GroupId::MAIN, context.server);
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
            leaving.find_map(|server| Some((server, metadata.groups.removal_blocker(server)?)))
        {
            let message = format!("the cluster cannot remove {server} yet: {reason}");
            self.found.push((context.conditions.clone(), Kind::RemovalDelayed, message));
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
    ticks: StallTimer,
    applied: LagTimer,
    /// The term to which `followers` belong.
    term: Term,
    followers: Vec<(NodeId, LagTimer)>,
}

impl Check<'_> {
    /// Checks whether a replica of the group with this name makes progress, and on a leader also whether its followers do.
    /// Returns whether it does its part.
    fn replica(&mut self, name: &str, replica: &Replica, monitor: &mut ReplicaMonitor) -> bool {
        let call = replica.node.current_call();
        let in_call = monitor.calls.observe(call.map(|(_, progress)| progress), self.time);
        // A server may have thousands of quiesced replicas, so do not even copy their statuses.
        if monitor.is_healthy
            && call.is_none()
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
        let stall = in_call
            .or(without_tick)
            .map(|lasted| (call.filter(|_| in_call.is_some()).map(|(call, _)| call), lasted));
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
            (None, None, Some(failure)) => (Kind::StateFailed, format!("cannot apply the log: {failure}")),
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
        // A new replica needs the log up to the entry that has added it. Without current metadata, the server does not know which groups it must run.
        let has_started = monitor.backlog.is_some_and(|backlog| applied >= backlog && applied > 0)
            && status.core.membership.contains(status.core.id)
            && self.cluster.context.metadata.has_synced();
        // Without a leader, the node raises a condition itself.
        if (has_started && !monitor.applied.is_late)
            || (status.core.leader.is_none() && status.counters.leader_changes > 0)
        {
            return true;
        }
        let message = format!(
            "this replica is catching up, and has applied {applied} of {last} entries: if that does not end, check whether it \
             has a leader, and whether its state machine is too slow"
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
            let mut timer = before.iter().find(|(known, _)| known == node).map(|it| it.1).unwrap_or_default();
            let is_late = timer.observe(progress.matched.0, core.hard_state.commit.0, self.time);
            monitor.followers.push((*node, timer));
            // Advice about its disk would mislead if a follower is down.
            let is_silent = status.silent_members.contains(node);

            if is_late && !is_silent {
                self.behind.entry(server_of(*node)).or_default().push(group);
            }
            if is_late || is_silent {
                self.mark_unhealthy(group, server_of(*node));
                all_keep_up = false;
            }
        }
        all_keep_up
    }
}

/// The time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The sizes are measured in one of this many probes, because there may be thousands of files.
const PROBES_TO_MEASURE: u64 = 5;

/// What the probes have found.
#[derive(Clone, Default)]
pub(super) struct DiskStatus {
    /// The number of the probe that is in progress.
    running: Option<u64>,
    /// The error of the last probe.
    error: Option<String>,
    pub(super) usage: DiskUsage,
}

/// Uses the disk regularly. An idle server writes nothing, so without this, a disk that hangs or a directory that was deleted
/// would show only at the next command, and a directory that is no longer writable only when the log needs its next file.
struct DiskProbe {
    files: Arc<dyn FileSystem>,
    identity: Arc<MetaFile>,
    /// The directories in which the server creates files.
    directories: [PathBuf; 4],
    /// A file without a name, so that the probe never changes the directory. `None` if the disk had no room for it.
    scratch: Option<Box<dyn File>>,
    count: u64,
}

impl DiskProbe {
    fn new(cluster: &ClusterAgent, directory: &DataDir) -> Self {
        measure(cluster);
        let (files, identity) = (directory.shared_files(), Arc::clone(&directory.identity_file));
        let directories = ["", "log", "arriving", "states"].map(|name| directory.join(name));
        Self { files, identity, directories, scratch: directory.scratch_file().ok(), count: 0 }
    }

    /// Makes one probe. Returns the pause before the next one.
    fn run(&mut self, cluster: &ClusterAgent) -> Duration {
        self.count += 1;
        cluster.disk.lock().running = Some(self.count);
        let error = match self.check_log(cluster) {
            Ok(()) => self
                .write()
                .err()
                .map(|error| error.to_string())
                .or_else(|| self.find_unwritable())
                .or_else(|| self.repair_files(cluster)),
            Err(error) => {
                let text = error.to_string();
                // Replicas without commands would not notice it, and would go on voting for a leader that needs them.
                let reason = error.into();
                cluster.replicas().iter().for_each(|replica| replica.node.fail(Clone::clone(&reason)));
                Some(text)
            }
        };
        if self.count.is_multiple_of(PROBES_TO_MEASURE) {
            measure(cluster);
        }
        let mut status = cluster.disk.lock();
        (status.running, status.error) = (None, error);
        PROBE_INTERVAL
    }

    /// Checks that a restart would find the log and the identity. This waits for the write that is in progress.
    fn check_log(&self, cluster: &ClusterAgent) -> Result<(), StorageError> {
        let Some(log) = cluster.context.log() else { return Ok(()) };
        log.check()?;
        match self.files.open(&self.identity.path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(log.fail_without(&self.identity.path))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Repairs the small files without which the server would not start. Describes one that stays damaged.
    fn repair_files(&self, cluster: &ClusterAgent) -> Option<String> {
        let context = &cluster.context;
        // While the log is open, no other server can run in this directory.
        let _log = context.log()?;
        self.identity.repair(&context.logger).or(context.failures.skips.file.repair(&context.logger))
    }

    /// Describes a directory in which no file can be created. Files that are open can still be written after a `chmod`.
    fn find_unwritable(&self) -> Option<String> {
        self.directories.iter().find_map(|directory| {
            let error = self.files.check_writable(directory).err()?;
            matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
                .then(|| format!("it cannot create files in {}: {error}", directory.display()))
        })
    }

    fn write(&self) -> io::Result<()> {
        let Some(file) = &self.scratch else { return Ok(()) };
        match file.write_all_at(&[0], 0).and_then(|()| file.sync_data()) {
            // The log has reserved its room, and says itself when that is used up.
            Err(error) if is_exhausted(&error) || error.kind() == io::ErrorKind::Interrupted => Ok(()),
            written => written,
        }
    }
}

fn measure(cluster: &ClusterAgent) {
    if let Some(usage) = cluster.context.log().and_then(|log| log.disk_usage()) {
        cluster.disk.lock().usage = usage;
    }
}

impl Check<'_> {
    fn disk(&mut self, probes: &mut StallTimer) {
        let DiskStatus { running, error, .. } = self.cluster.disk.lock().clone();
        let stalled = probes.observe(running, self.time).map(|lasted| {
            format!(
                "the disk has finished no write for {lasted:.0?}, so this server acknowledges nothing: check the \
                 disk, and replace this server if it does not recover"
            )
        });
        let failed = error.map(|error| format!("this server cannot store its data: {error}"));
        for (kind, message) in [(Kind::DiskStalled, stalled), (Kind::DiskFailed, failed)] {
            self.unhealthy.is_server_unhealthy |= message.is_some();
            self.found
                .extend(message.map(|message| (self.cluster.context.conditions.clone(), kind, message)));
        }
    }
}
