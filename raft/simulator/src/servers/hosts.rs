//! Starts and stops server processes, and checks that each server keeps its identity.

use std::{
    collections::BTreeSet,
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate::NodeId;

use super::{
    api::{self, Bootstrap, ServerOptions},
    injector::Injector,
    leadership,
    network::Network,
    observer::Observer,
    program::{self, Application, Exit, Output, Status},
};
use crate::{
    Random,
    context::{
        Abort, Context, Step,
        names::{self, ip},
    },
    counts::Count,
    disk::{self, SimulatedFileSystem, Unsynced},
    os::{Machine, Process},
    plan::{Direction, Fault, PowerLoss, Target},
    workload::releases,
};

/// The initial port of each server. A server that changes its address takes the next port.
const FIRST_PORT: u16 = 7000;

/// The restart delay for a server that exited on its own.
pub const RESTART_AFTER: Duration = Duration::from_millis(500);

/// All server hosts by index, their active faults, and the state of their cluster.
pub struct Hosts {
    pub context: Context,
    pub(crate) application: Arc<dyn Application>,
    random: Random,
    /// The random generator that picks the initial state each process passes to `start`.
    arguments: Random,
    all: Vec<Host>,
    pub(crate) faults: Injector,
    pub network: Network,
    /// The number of initial members of the current cluster, and the hosts whose servers have started in it.
    pub(crate) bootstrap: (usize, BTreeSet<usize>),
    /// The node ids that servers of the current cluster have had.
    nodes: BTreeSet<NodeId>,
    /// Whether the current cluster has been settled at any time.
    pub was_settled: bool,
    /// Whether servers or replicas may have been added or removed since the cluster was last settled.
    pub is_reconfiguring: bool,
    /// When a server last lost data, if that happened since the cluster last settled.
    pub(crate) lost_data_at: Option<Duration>,
    /// How many initial members have lost their data before the cluster was settled for the first time.
    pub(crate) emptied_initial_members: usize,
    /// The time of the latest disruptive action. A status published before then may be stale.
    pub(crate) last_action: Duration,
}

/// A machine on which a server can run, and what its operator knows about it.
pub struct Host {
    pub machine: Machine,
    pub(crate) port: u16,
    pub options: ServerOptions,
    /// Whether the operators want a server here.
    pub is_wanted: bool,
    /// Whether a server has started here since `is_wanted` was set, possibly with an earlier data directory.
    pub(crate) was_member: bool,
    /// Whether the server with the current directory has been a voter, or has joined as a read replica.
    pub is_established: bool,
    pub directory: Directory,
    /// Whether the server must seed its database with the original initial state. Set after the server fails
    /// because its new database differs.
    pub(crate) needs_original_state: bool,
    /// The incarnation of each group when the data directory was wiped, if the cluster was settled then.
    older_groups: Option<Vec<u64>>,
    /// The latest copy of the host's disk.
    pub(crate) copy: Option<SimulatedFileSystem>,
    pub running: Option<Running>,
    /// When to start the server if it is not running. `None` keeps it down.
    pub start_at: Option<Duration>,
    /// How long the server stays down after its process exits on its own.
    pub(crate) downtime: Option<Duration>,
    pub disk_history: DiskHistory,
}

/// The disk faults on a host since its process last started. Earlier faults do not justify an exit.
#[derive(Clone, Copy, Default)]
pub struct DiskHistory {
    /// Whether the disk was full or file descriptors were exhausted.
    pub(crate) was_exhausted: bool,
    /// Whether the disk has stalled. If so, the server may be unable to fsync during shutdown.
    pub(crate) has_stalled: bool,
    /// Whether a page has become unreadable. Partial writes to that page fail.
    pub has_bad_block: bool,
    /// Whether the server's files were deleted.
    pub(crate) was_deleted: bool,
    /// The number of I/O errors injected before the process started.
    failures_before: u64,
}

/// The state of a server's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Directory {
    /// No server has used the directory yet.
    New,
    /// The directory belongs to this node.
    Of(NodeId),
    /// This node's directory was corrupted. The server may not notice until much later.
    Corrupt(NodeId),
    /// The directory was replaced by an older copy, which may belong to any node or to none.
    Restored,
}

pub struct Running {
    pub(crate) process: Process,
    pub output: Arc<Mutex<Output>>,
    /// When the process was started.
    pub(crate) since: Duration,
    /// Whether the main thread has checked the server's identity.
    is_checked: bool,
}

impl Host {
    /// Creates the machines of a plan.
    fn all(context: &Context, application: &dyn Application) -> Vec<Self> {
        let plan = &context.plan;
        let mut random = Random::new(plan.seed, "hosts");
        let [initial_members, spares] =
            [plan.voters, plan.spares].map(|count| usize::try_from(count).unwrap_or(0));
        let address = |number| format!("{}:{FIRST_PORT}", ip(0, number));
        let is_latest = application.starts_with_latest(plan, &mut random);
        let host = |number: usize| {
            let machine = context.os.add_machine(&format!("m{number}"), ip(0, number));
            let bootstrap = Bootstrap::Create((1..=initial_members).map(address).collect());
            Self {
                machine,
                port: FIRST_PORT,
                options: ServerOptions {
                    address: address(number),
                    bootstrap,
                    takes_over: false,
                    is_learner: false,
                    is_latest,
                    has_later_state: false,
                },
                is_wanted: number <= initial_members,
                was_member: false,
                is_established: false,
                directory: Directory::New,
                needs_original_state: false,
                older_groups: None,
                copy: None,
                running: None,
                start_at: Some(random.duration(Duration::from_millis(1), application.start_spread())),
                downtime: None,
                disk_history: DiskHistory::default(),
            }
        };
        (1..=initial_members + spares).map(host).collect()
    }

    pub fn address(&self) -> String {
        self.options.address.clone()
    }

    /// Returns whether the current process has had an I/O error injected or its files deleted.
    pub(crate) fn has_disk_fault(&self) -> bool {
        self.disk_history.was_deleted || self.disk_failures() > self.disk_history.failures_before
    }

    fn disk_failures(&self) -> u64 {
        self.machine.disk().statistics().injected(disk::Fault::IoError)
    }

    /// Returns the latest status of the server, if it is running and its identity has been checked.
    pub fn status(&self) -> Option<Arc<Status>> {
        let running = self.running.as_ref().filter(|running| running.is_checked)?;
        running.output.lock().status.clone()
    }
}

impl Deref for Hosts {
    type Target = [Host];

    fn deref(&self) -> &[Host] {
        &self.all
    }
}

impl DerefMut for Hosts {
    fn deref_mut(&mut self) -> &mut [Host] {
        &mut self.all
    }
}

impl Hosts {
    pub(crate) fn new(context: &Context, application: Arc<dyn Application>) -> Self {
        let all = Host::all(context, &*application);
        Self {
            context: context.clone(),
            application,
            random: Random::new(context.plan.seed, "servers"),
            arguments: Random::new(context.plan.seed, "start arguments"),
            faults: Injector::new(context, all.iter().map(|host| host.machine.clone())),
            network: Network::new(context, all.len()),
            all,
            bootstrap: (0, BTreeSet::new()),
            nodes: BTreeSet::new(),
            was_settled: false,
            is_reconfiguring: true,
            lost_data_at: None,
            emptied_initial_members: 0,
            last_action: Duration::ZERO,
        }
    }

    /// Returns the indexes of the hosts on which the operators want a server.
    pub fn wanted(&self) -> Vec<usize> {
        (0..self.all.len()).filter(|at| self.all[*at].is_wanted).collect()
    }

    /// Returns the hosts on which the operators want a voter.
    pub fn voters(&self) -> Vec<usize> {
        self.wanted().into_iter().filter(|at| !self.all[*at].options.is_learner).collect()
    }

    /// Returns the hosts on which the operators want a read replica.
    pub fn learners(&self) -> Vec<usize> {
        self.wanted().into_iter().filter(|at| self.all[*at].options.is_learner).collect()
    }

    /// Returns the addresses of the members known to the operators, excluding host `at`.
    pub fn members_except(&self, at: usize) -> Vec<String> {
        let members = self.wanted().into_iter().filter(|other| *other != at && self.all[*other].was_member);
        members.map(|member| self.all[member].address()).collect()
    }

    /// Returns the statuses of all running servers.
    pub fn statuses(&self) -> impl Iterator<Item = Arc<Status>> {
        self.all.iter().filter_map(Host::status)
    }

    /// Returns the index of a host whose server considers itself the group's leader.
    pub fn leader_of(&self, group: usize) -> Option<usize> {
        self.all.iter().position(|host| {
            host.status().is_some_and(|status| match status.group(group) {
                Some(overview) => overview.leader == Some(status.node),
                None => group == 0 && status.leader == Some(status.node),
            })
        })
    }

    /// Resolves an action's target to a host index.
    pub fn resolve(&mut self, group: usize, target: Target) -> Step<usize> {
        let wanted = self.wanted();
        let leader = self.leader_of(group);
        let found = match target {
            Target::Machine(number) => {
                wanted.iter().find(|at| **at as u64 + 1 >= number).or(wanted.first()).copied()
            }
            Target::Leader => leader.or_else(|| self.random.pick(&wanted).copied()),
            Target::Follower => {
                let followers = wanted.iter().copied().filter(|at| Some(*at) != leader);
                followers.min_by_key(|at| self.all[*at].running.is_none())
            }
        };
        found.ok_or(Abort::Skipped("there is no such server"))
    }

    /// Publishes the server addresses for clients, and each named group's placement for the servers.
    pub(crate) fn publish_addresses(&self) {
        let is_listed = |host: &Host| {
            let is_initial_member =
                !self.was_settled && matches!(host.options.bootstrap, Bootstrap::Create(_));
            host.is_wanted
                && (host.was_member || is_initial_member)
                && (host.running.is_some() || host.start_at.is_some())
        };
        let listed = self.all.iter().enumerate().filter(|(_, host)| is_listed(host));
        let mut shared = self.context.lock();
        shared.addresses = listed.map(|(at, host)| (at, host.address())).collect();
        for (group, settings) in (1..).zip(&self.context.plan.groups) {
            let hosts =
                settings.voters.iter().filter_map(|number| usize::try_from(*number).ok()?.checked_sub(1));
            let hosts = hosts.filter(|at| self.all.get(*at).is_some_and(|host| !host.options.is_learner));
            shared.groups[group].placement =
                hosts.filter_map(|at| shared.addresses.get(&at).cloned()).collect();
        }
    }

    /// Returns whether the server on a host should be started now.
    pub(crate) fn is_due(&self, at: usize) -> bool {
        let host = &self.all[at];
        host.is_wanted
            && host.running.is_none()
            && host.start_at.is_some_and(|start| start <= self.context.now())
            && !self.is_address_taken(at)
    }

    /// Polls the server process on a host. Returns the exit reason if it exited on its own.
    pub(crate) fn poll(&mut self, at: usize) -> Option<Exit> {
        let running = self.all[at].running.as_ref()?;
        let (status, exit) = {
            let mut output = running.output.lock();
            (output.status.clone(), output.exit.take())
        };
        let is_alive = running.process.is_alive();
        let is_checked = running.is_checked;
        if let Some(status) = status {
            if !is_checked {
                self.on_started(at, &status);
            }
            let has_joined = status.is_voter() || status.learners.contains(&status.node);
            self.all[at].is_established |= has_joined && status.leader.is_some();
        }
        if !is_alive || exit.is_some() {
            let downtime = self.all[at].downtime.take().unwrap_or(RESTART_AFTER);
            self.crash(at, PowerLoss::None, downtime);
        }
        if !is_alive {
            self.context.note(format!("{} lost power", names::server(at)));
            self.all[at].machine.disk().stop_failing();
            self.disturb();
            return None;
        }
        exit
    }

    /// Starts the server process on a host. A replacement starts as a learner, and `replace` promotes it.
    pub(crate) fn start(&mut self, at: usize, is_replacement: bool) {
        self.all[at].options.has_later_state = self.may_pass_later_state(at) && self.arguments.per_mille(700);
        let context = self.context.clone();
        let host = &mut self.all[at];
        let mut options = host.options.clone();
        let output = Arc::<Mutex<Output>>::default();
        options.is_learner |= is_replacement;
        context.note(format!("{} starts: {options:?}", names::server(at)));
        releases::on_start(host.machine.host(), options.is_latest);
        host.disk_history = DiskHistory {
            was_exhausted: self.faults.has(at, Fault::FullDisk) || self.faults.has(at, Fault::NoDescriptors),
            has_stalled: self.faults.has(at, Fault::StallDisk),
            failures_before: host.disk_failures(),
            ..DiskHistory::default()
        };
        let since = context.now();
        if host.was_member {
            context.tell(|story, now| story.add_fault(now, format!("{} restarts", names::server(at))));
        }
        let process = host.machine.start_process(&names::server(at));
        Observer::attach(&context, &process, at);
        self.faults.on_start(at, process.clone());
        let program_output = Arc::clone(&output);
        let application = Arc::clone(&self.application);
        process.spawn("main", move || program::run(context, application, at, &options, program_output));
        host.running = Some(Running { process, output, since, is_checked: false });
    }

    /// Returns whether a host's next process may pass a different initial state than the initial members did.
    fn may_pass_later_state(&self, at: usize) -> bool {
        let host = &self.all[at];
        let joins = matches!(host.options.bootstrap, Bootstrap::Join(_));
        if self.context.is_on_disk() {
            // An initial voter exits with an error if it replays its log into a database with different
            // initial contents. A joining server can fail in the same way, but that is allowed because it is
            // too rare to dominate a run.
            return joins && !host.needs_original_state;
        }
        joins || self.was_settled || matches!(host.directory, Directory::Of(_))
    }

    /// Returns whether the server on a host is known to have joined after every group was created.
    pub(crate) fn is_younger_than_groups(&self, at: usize) -> bool {
        self.all[at].older_groups == Some(self.incarnations())
    }

    fn incarnations(&self) -> Vec<u64> {
        self.context.lock().groups.iter().map(|group| group.incarnation).collect()
    }

    /// Kills a server or cuts its power, and schedules a restart after `downtime`.
    pub fn crash(&mut self, at: usize, power: PowerLoss, downtime: Duration) {
        let now = self.context.now();
        let host = &mut self.all[at];
        self.context.on_exit(at);
        if let Some(running) = host.running.take() {
            let held = Arc::clone(&running.output.lock().guards);
            leadership::on_exit(&self.context, &held, &mut self.random);
            if power == PowerLoss::None {
                running.process.kill();
            }
        }
        if power == PowerLoss::Whole && host.machine.is_on() {
            host.machine.power_off(Unsynced::Random);
        }
        host.start_at = Some(now + downtime);
    }

    /// Powers a machine off, replaces its disk, and schedules a restart after `downtime`.
    pub(crate) fn replace_disk(
        &mut self,
        at: usize,
        disk: SimulatedFileSystem,
        directory: Directory,
        downtime: Duration,
    ) {
        self.crash(at, PowerLoss::Whole, downtime);
        let host = &mut self.all[at];
        disk.set_capacity(None);
        disk.withhold_descriptors(false);
        host.machine.replace_disk(disk);
        self.context.lock().checker.on_disk_replaced(at, directory == Directory::Restored);
        if directory == Directory::New {
            names::set_server(at, None);
            host.needs_original_state = false;
        }
        host.directory = directory;
        host.is_established = false;
        host.older_groups = None;
        self.is_reconfiguring = true;
    }

    /// Replaces a host's disk with an empty one, and schedules a restart after `downtime`.
    pub(crate) fn empty(&mut self, at: usize, downtime: Duration) {
        let disk = SimulatedFileSystem::new(self.random.number());
        self.replace_disk(at, disk, Directory::New, downtime);
        if self.context.lock().settled_since.is_some() {
            self.all[at].older_groups = Some(self.incarnations());
        }
    }

    /// Starts a new server on a spare machine, and returns its index.
    pub(crate) fn set_up(&mut self, bootstrap: Bootstrap) -> Step<usize> {
        let at = self
            .all
            .iter()
            .position(|host| !host.is_wanted)
            .ok_or(Abort::Skipped("there is no spare machine"))?;
        let delay = self.random.duration(Duration::ZERO, Duration::from_millis(300));
        self.empty(at, delay);
        let is_latest = self.all.iter().any(|host| host.is_wanted && host.options.is_latest)
            && self.application.joins_with_latest(&mut self.random);
        let host = &mut self.all[at];
        host.is_wanted = true;
        host.was_member = false;
        host.options = ServerOptions {
            address: host.address(),
            bootstrap,
            takes_over: false,
            is_learner: false,
            is_latest,
            has_later_state: false,
        };
        Ok(at)
    }

    /// Checks the identity of a server that has started.
    fn on_started(&mut self, at: usize, status: &Status) {
        self.context.note(format!("the server at {} is {}", self.all[at].address(), status.node));
        if self.context.lock().cluster != Some(status.cluster) {
            self.on_new_cluster(at, status);
        }
        self.bootstrap.1.insert(at);
        let node = status.node;
        let is_unused = self.nodes.insert(node);
        let host = &mut self.all[at];
        let (directory, is_correct) = match host.directory {
            Directory::Of(before) => (Directory::Of(node), node == before),
            Directory::Corrupt(before) => (host.directory, node == before),
            Directory::Restored if !is_unused => (Directory::Restored, true),
            Directory::New | Directory::Restored => (Directory::Of(node), is_unused),
        };
        match host.directory {
            Directory::New if host.was_member => self.context.count(Count::ServersReplaced),
            Directory::New if host.options.is_learner => self.context.count(Count::ReadReplicasJoined),
            Directory::New if !matches!(host.options.bootstrap, Bootstrap::Create(_)) => {
                self.context.count(Count::ServersJoined);
            }
            _ => {}
        }
        let before = std::mem::replace(&mut host.directory, directory);
        host.was_member = true;
        if let Some(running) = &mut host.running {
            running.is_checked = true;
        }
        if !is_correct {
            let message = format!(
                "the directory of {} was {before:?}, but its server started as {node}",
                names::server(at)
            );
            self.context.violate(0, "one node ID per directory", message);
        }
    }

    /// Records a newly formed cluster. It may replace an earlier cluster only if that one never had a
    /// majority.
    fn on_new_cluster(&mut self, at: usize, status: &Status) {
        let (initial_members, started) = &self.bootstrap;
        if self.was_settled || started.len() > initial_members / 2 {
            let message =
                format!("{} is in a different cluster than servers {:?}", names::server(at), self.nodes);
            self.context.violate(0, "cluster uniqueness", message);
        }
        if self.context.lock().cluster.is_some() {
            self.begin_cluster();
        }
        self.bootstrap.0 = status.addresses.len().max(1);
        self.context.lock().cluster = Some(status.cluster);
        self.context.count(Count::ClustersCreated);
    }

    /// Forgets the current cluster. The next server that starts belongs to a new one.
    pub(crate) fn begin_cluster(&mut self) {
        self.bootstrap = (0, [].into());
        self.nodes.clear();
        self.was_settled = false;
        self.is_reconfiguring = true;
        let mut shared = self.context.lock();
        shared.cluster = None;
        for group in &mut shared.groups {
            group.incarnation += 1;
            group.history = Default::default();
            group.removed.clear();
        }
    }

    /// Records that an action has just disrupted the cluster, which therefore no longer counts as settled.
    pub fn disturb(&mut self) {
        self.last_action = self.context.now();
        self.context.lock().settled_since = None;
    }

    /// Returns the correct list of initial members.
    pub(crate) fn initial_members(&self) -> Vec<String> {
        let count = usize::try_from(self.context.plan.voters).unwrap_or(usize::MAX);
        self.all.iter().take(count).map(Host::address).collect()
    }

    /// Returns the addresses of the current members. Falls back to the initial members if there are none yet.
    pub fn contact_addresses(&self) -> Vec<String> {
        let mut members = self.members_except(usize::MAX);
        members.retain(|address| !self.network.has_foreign_server(address));
        if members.is_empty() { self.initial_members() } else { members }
    }

    /// Starts a new server on a spare machine, as a read replica or as a voter.
    pub(crate) fn set_up_as(&mut self, is_learner: bool) -> Step<usize> {
        if self.contact_addresses().iter().any(|address| self.network.has_foreign_server(address)) {
            self.network.stop_foreign_servers();
        }
        let at = self.set_up(Bootstrap::Join(self.contact_addresses()))?;
        self.all[at].options.is_learner = is_learner;
        Ok(at)
    }

    pub fn keep_down(&mut self, at: usize, power: PowerLoss) {
        self.context.note(format!("{} stops for a long time: {power:?}", names::server(at)));
        self.crash(at, power, Duration::ZERO);
        self.all[at].start_at = None;
        self.disturb();
        self.publish_addresses();
    }

    /// Returns the groups that must stay available while the `stopped` hosts are down. Automatically placed
    /// groups are always included.
    pub fn groups_with_majority(&self, stopped: &[usize]) -> Vec<usize> {
        let mut groups = self.context.wanted_groups();
        groups.retain(|group| {
            let is_placed = *group > 0 && !self.context.plan.groups[group - 1].voters.is_empty();
            if !is_placed {
                return true;
            }
            self.statuses().all(|status| {
                let Some(overview) = status.group(*group) else { return false };
                let down = stopped.iter().filter(|at| overview.servers.contains(&self.all[**at].address()));
                2 * down.count() < overview.servers.len()
            })
        });
        groups
    }

    pub(crate) fn is_address_taken(&self, at: usize) -> bool {
        self.network.has_foreign_server(&self.all[at].options.address)
    }

    pub(crate) fn is_without_faults(&self) -> bool {
        let is_reliable = !self.network.is_unreliable || self.context.plan.network.lost == 0;
        is_reliable && self.faults.is_empty() && self.all.iter().all(|host| host.downtime.is_none())
    }

    /// Starts an unrelated single-server cluster at the address of a server that is down.
    pub(crate) fn start_foreign_server(&mut self, at: usize, lasts: Duration) {
        let context = self.context.clone();
        let address = self.all[at].address();
        let directory = format!("/foreign-{}", self.context.now().as_micros());
        let process = self.all[at].machine.start_process("foreign");
        self.network.add_foreign_server(process.clone(), address.clone(), self.context.now() + lasts);
        process.spawn("main", move || api::run_foreign_server(&context, &directory, &address));
    }

    /// Ends all lasting faults and connection resets, and stops the servers of other clusters.
    pub fn end_faults(&mut self) {
        self.network.is_unreliable = false;
        self.network.stop_foreign_servers();
        if !self.faults.is_empty() {
            self.faults.end_until(Duration::MAX);
            self.disturb();
        }
    }

    /// Records that a server has lost data. It restarts with unchanged settings.
    pub(crate) fn on_data_lost(&mut self) {
        self.lost_data_at = Some(self.context.now());
        self.network.stop_foreign_servers();
    }

    /// Injects a fault that ends after `lasts`.
    pub fn add_fault(&mut self, at: usize, fault: Fault, lasts: Duration) {
        let history = &mut self.all[at].disk_history;
        history.was_exhausted |= matches!(fault, Fault::FullDisk | Fault::NoDescriptors);
        history.has_stalled |= fault == Fault::StallDisk;
        self.faults.begin(at, fault, lasts);
    }

    /// Cuts a server off from the other servers. Clients can still reach it.
    pub fn isolate(&mut self, at: usize, lasts: Duration) {
        self.add_fault(at, Fault::Isolate(Direction::Both), lasts);
    }

    /// Requests a graceful shutdown. A server that is still starting is killed.
    pub fn stop(&mut self, at: usize, downtime: Duration) {
        match &self.all[at].running {
            Some(running) if self.all[at].status().is_some() => {
                running.output.lock().should_stop = true;
                self.all[at].downtime = Some(downtime);
            }
            Some(_) => self.crash(at, PowerLoss::None, downtime),
            None => {}
        }
    }

    /// Restarts a standalone server with the `join` option, so that it admits other servers. Does nothing and
    /// returns false if the server is not configured to run alone.
    pub(crate) fn allow_growth(&mut self, at: usize, joiner: String) -> bool {
        let options = &mut self.all[at].options;
        if options.bootstrap != Bootstrap::Create(vec![options.address.clone()]) {
            return false;
        }
        options.bootstrap = Bootstrap::Join(vec![joiner]);
        self.stop(at, RESTART_AFTER);
        self.disturb();
        true
    }

    /// Installs the latest or the previous release on a host, and restarts its server if it is running.
    pub fn install(&mut self, at: usize, is_latest: bool, downtime: Duration) {
        self.all[at].options.is_latest = is_latest;
        if self.all[at].running.is_some() {
            self.crash(at, PowerLoss::None, downtime);
        }
        self.disturb();
    }

    /// Returns the hosts that should run a server with a replica of the group.
    pub fn replica_hosts(&self, group: usize) -> Vec<usize> {
        let servers = self.statuses().find_map(|status| Some(status.group(group)?.servers.clone()));
        let has_replica = |at: &usize| {
            let host = &self.all[*at];
            group == 0
                || servers.as_ref().is_some_and(|it| host.options.is_learner || it.contains(&host.address()))
        };
        self.wanted().into_iter().filter(has_replica).collect()
    }
}
