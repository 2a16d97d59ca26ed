//! Starts and stops the programs of servers, and checks that each server keeps its identity.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate::NodeId;

use super::{
    Abort, ServerCluster, Step,
    api::{Bootstrap, ServerOptions},
    program::{self, Output, Status},
    shared::Context,
    workload::{self, leadership},
};
use crate::{
    counts::Count,
    disk::{self, SimulatedFileSystem, Unsynced},
    os::{Machine, Process},
    plan::{PowerLoss, Target},
    random::Random,
    trace::What,
    world::Fault,
};

/// The first port of each server. It gets the next one whenever it moves.
const FIRST_PORT: u16 = 7000;

/// The time after which a server is started again that has stopped by itself.
pub(super) const RESTART_AFTER: Duration = Duration::from_millis(500);

/// A machine on which a server can run, and what its operator knows about it.
pub(super) struct Host {
    pub(super) machine: Machine,
    pub(super) port: u16,
    pub(super) options: ServerOptions,
    /// Whether the operators want a server here.
    pub(super) is_wanted: bool,
    /// Whether a server has started here since the operators want one, perhaps with an earlier directory.
    pub(super) was_member: bool,
    /// Whether the server with the current directory has been a voter, or has joined as a read replica.
    pub(super) is_established: bool,
    pub(super) directory: Directory,
    /// The latest copy of its disk.
    pub(super) copy: Option<SimulatedFileSystem>,
    pub(super) running: Option<Running>,
    /// When the program is started, unless it is running. `None` keeps it down.
    pub(super) start_at: Option<Duration>,
    /// How long it is down after its program has ended by itself.
    pub(super) downtime: Option<Duration>,
    pub(super) disk_history: DiskHistory,
}

/// What has happened to the disk of a host since its program was last started. Nothing earlier is a reason to exit.
#[derive(Clone, Copy, Default)]
pub(super) struct DiskHistory {
    /// Whether the disk was full, or the process got no file descriptors.
    pub(super) was_exhausted: bool,
    /// Whether the disk has stalled. Then a server may not be able to sync while it stops.
    pub(super) has_stalled: bool,
    /// Whether a page has become unreadable. A write to a part of that page fails.
    pub(super) has_bad_block: bool,
    /// Whether the server's files were deleted.
    pub(super) was_deleted: bool,
    /// The number of operations that the disk had failed before the start.
    failures_before: u64,
}

/// What has happened to the directory of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Directory {
    /// No server has started with it yet.
    New,
    /// It belongs to this node.
    Of(NodeId),
    /// It belonged to this node, and was damaged. The server may notice that only much later.
    Damaged(NodeId),
    /// It was replaced by an earlier copy, which may belong to any node or to none.
    Restored,
}

pub(super) struct Running {
    pub(super) process: Process,
    pub(super) output: Arc<Mutex<Output>>,
    /// When it was started.
    pub(super) since: Duration,
    /// Whether the main thread has checked the server's identity.
    is_checked: bool,
}

/// Returns the IP address with this number in one of the networks: 0 for servers, 1 for all other machines.
pub(super) fn ip(network: u8, number: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, network, u8::try_from(number).unwrap_or(u8::MAX)).into()
}

impl Host {
    /// Creates the machines of a plan.
    pub(super) fn all(context: &Context) -> Vec<Self> {
        let plan = &context.plan;
        let mut random = Random::new(plan.seed, "hosts");
        let [initial_members, spares] =
            [plan.voters, plan.spares].map(|count| usize::try_from(count).unwrap_or(0));
        let address = |number| format!("{}:{FIRST_PORT}", ip(0, number));
        let is_latest = workload::programs::starts_with_latest(plan).unwrap_or_else(|| random.per_mille(300));
        let start_max = Duration::from_millis(if workload::exists() { 10 } else { 1_000 });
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
                },
                is_wanted: number <= initial_members,
                was_member: false,
                is_established: false,
                directory: Directory::New,
                copy: None,
                running: None,
                start_at: Some(random.duration(Duration::from_millis(1), start_max)),
                downtime: None,
                disk_history: DiskHistory::default(),
            }
        };
        (1..=initial_members + spares).map(host).collect()
    }

    pub(super) fn address(&self) -> String {
        self.options.address.clone()
    }

    /// Returns whether the disk has failed or refused an operation of the current program, or may have.
    pub(super) fn has_disk_fault(&self) -> bool {
        let history = self.disk_history;
        history.was_exhausted || history.was_deleted || self.disk_failures() > history.failures_before
    }

    fn disk_failures(&self) -> u64 {
        self.machine.disk().statistics().injected(disk::Fault::Broken)
    }

    /// Returns the latest status of the server, if it is running.
    pub(super) fn status(&self) -> Option<Arc<Status>> {
        self.running.as_ref().filter(|running| running.is_checked)?.output.lock().status.clone()
    }
}

impl ServerCluster {
    /// Returns the indexes of the hosts on which the operators want a server.
    pub(super) fn wanted(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.hosts[*at].is_wanted).collect()
    }

    /// Returns those of the wanted hosts whose servers should have a vote.
    pub(super) fn voters(&self) -> Vec<usize> {
        self.wanted().into_iter().filter(|at| !self.hosts[*at].options.is_learner).collect()
    }

    /// Returns the other wanted hosts, whose servers should be read replicas.
    pub(super) fn learners(&self) -> Vec<usize> {
        self.wanted().into_iter().filter(|at| self.hosts[*at].options.is_learner).collect()
    }

    /// Returns the addresses of the members of the cluster, as far as the operators know, without that of one host.
    pub(super) fn members_except(&self, at: usize) -> Vec<String> {
        let members = self.wanted().into_iter().filter(|other| *other != at && self.hosts[*other].was_member);
        members.map(|member| self.hosts[member].address()).collect()
    }

    /// Returns the statuses of all running servers.
    pub(super) fn statuses(&self) -> impl Iterator<Item = Arc<Status>> {
        self.hosts.iter().filter_map(Host::status)
    }

    /// Returns the address of a group's leader, if a server believes that it leads.
    pub(super) fn leader_of(&self, group: usize) -> Option<usize> {
        self.hosts.iter().position(|host| {
            host.status().is_some_and(|status| match status.group(group) {
                Some(overview) => overview.leader == Some(host.address()),
                None => group == 0 && status.leader == Some(status.node),
            })
        })
    }

    /// Returns the host that an action is aimed at.
    pub(super) fn resolve(&mut self, group: usize, target: Target) -> Step<usize> {
        let (wanted, leader) = (self.wanted(), self.leader_of(group));
        let found = match target {
            Target::Node(NodeId(number)) => {
                wanted.iter().find(|at| **at as u64 + 1 >= number).or(wanted.first()).copied()
            }
            Target::Leader => leader.or_else(|| self.random.pick(&wanted).copied()),
            Target::Follower => {
                let followers = wanted.iter().copied().filter(|at| Some(*at) != leader);
                followers.min_by_key(|at| self.hosts[*at].running.is_none())
            }
        };
        found.ok_or(Abort::Skipped("there is no such server"))
    }

    /// Tells the clients and the programs where the servers are.
    pub(super) fn publish_addresses(&self) {
        let is_listed = |host: &Host| {
            let is_initial_member =
                !self.was_settled && matches!(host.options.bootstrap, Bootstrap::Create(_));
            host.is_wanted
                && (host.was_member || is_initial_member)
                && (host.running.is_some() || host.start_at.is_some())
        };
        let listed = self.hosts.iter().enumerate().filter(|(_, host)| is_listed(host));
        let mut shared = self.context.lock();
        shared.addresses = listed.map(|(at, host)| (at, host.address())).collect();
        for (group, settings) in (1..).zip(&self.context.plan.groups) {
            let hosts =
                settings.voters.iter().filter_map(|node| usize::try_from(node.0).ok()?.checked_sub(1));
            let hosts = hosts.filter(|at| self.hosts.get(*at).is_some_and(|host| !host.options.is_learner));
            shared.groups[group].placement =
                hosts.filter_map(|at| shared.addresses.get(&at).cloned()).collect();
        }
    }

    pub(super) fn tick_hosts(&mut self) {
        for at in 0..self.hosts.len() {
            let (now, host) = (self.now(), &self.hosts[at]);
            let Some(running) = &host.running else {
                if host.is_wanted
                    && host.start_at.is_some_and(|start| start <= now)
                    && !self.is_address_taken(at)
                {
                    self.start(at);
                }
                continue;
            };
            let (status, exit) = {
                let mut output = running.output.lock();
                (output.status.clone(), output.exit.take())
            };
            let (is_alive, is_checked) = (running.process.is_alive(), running.is_checked);
            if let Some(status) = status {
                if !is_checked {
                    self.on_started(at, &status);
                }
                let has_joined = status.is_voter() || status.learners.contains(&status.node);
                self.hosts[at].is_established |= has_joined && status.leader.is_some();
            }
            if !is_alive || exit.is_some() {
                let downtime = self.hosts[at].downtime.take().unwrap_or(RESTART_AFTER);
                self.crash(at, PowerLoss::None, downtime);
            }
            if !is_alive {
                self.context.note(format!("m{} has lost its power", at + 1));
                self.hosts[at].machine.disk().stop_failing();
                self.disturb();
            } else if let Some(exit) = exit {
                self.follow_advice(at, &exit);
            }
        }
    }

    fn start(&mut self, at: usize) {
        self.check_log_before_start(at);
        let (context, host) = (self.context.clone(), &mut self.hosts[at]);
        let (mut options, output) = (host.options.clone(), Arc::<Mutex<Output>>::default());
        // It gets its vote from `replace`.
        options.is_learner |= self.operators.is_replacement(at);
        context.note(format!("m{} starts: {options:?}", at + 1));
        if options.is_latest {
            context.lock().earlier_programs.remove(&host.machine.host());
        } else {
            context.lock().earlier_programs.insert(host.machine.host());
        }
        host.disk_history = DiskHistory {
            was_exhausted: [Fault::FullDisk(at), Fault::NoDescriptors(at)]
                .iter()
                .any(|it| self.faults.contains(it)),
            has_stalled: self.faults.contains(&Fault::StallDisk(at)),
            failures_before: host.disk_failures(),
            ..DiskHistory::default()
        };
        let since = context.now();
        let process = host.machine.start_process(&format!("server on m{}", at + 1));
        let of_program = Arc::clone(&output);
        process.spawn("main", move || program::run(&context, at, &options, &of_program));
        host.running = Some(Running { process, output, since, is_checked: false });
    }

    /// Ends the program of a server at once, and starts it again after `downtime`.
    pub(super) fn crash(&mut self, at: usize, power: PowerLoss, downtime: Duration) {
        let (now, host) = (self.now(), &mut self.hosts[at]);
        if let Some(status) = host.status() {
            self.context
                .record(Some(status.node), What::Stopped(format!("the process on m{} has ended", at + 1)));
        }
        if let Some(running) = host.running.take() {
            leadership::on_exit(&self.context, &running.output, &mut self.random);
            if power == PowerLoss::None {
                running.process.kill();
            }
        }
        if power == PowerLoss::Whole && host.machine.is_on() {
            host.machine.power_off(Unsynced::Random);
        }
        host.start_at = Some(now + downtime);
    }

    /// Gives a machine another disk, and starts its server again after `downtime`.
    pub(super) fn replace_disk(
        &mut self,
        at: usize,
        disk: SimulatedFileSystem,
        directory: Directory,
        downtime: Duration,
    ) {
        self.crash(at, PowerLoss::Whole, downtime);
        let host = &mut self.hosts[at];
        disk.set_capacity(None);
        host.machine.replace_disk(disk);
        (host.directory, host.is_established) = (directory, false);
        self.is_reconfiguring = true;
    }

    pub(super) fn empty(&mut self, at: usize, downtime: Duration) {
        let disk = SimulatedFileSystem::new(self.random.number());
        self.replace_disk(at, disk, Directory::New, downtime);
    }

    /// Starts a new server on a spare machine, and returns its index.
    pub(super) fn set_up(&mut self, bootstrap: Bootstrap) -> Step<usize> {
        let at = self
            .hosts
            .iter()
            .position(|host| !host.is_wanted)
            .ok_or(Abort::Skipped("there is no spare machine"))?;
        let delay = self.random.duration(Duration::ZERO, Duration::from_millis(300));
        self.empty(at, delay);
        let is_latest = self.hosts.iter().any(|host| host.is_wanted && host.options.is_latest)
            && (workload::exists() || self.random.per_mille(800));
        let host = &mut self.hosts[at];
        (host.is_wanted, host.was_member) = (true, false);
        host.options = ServerOptions {
            address: host.address(),
            bootstrap,
            takes_over: false,
            is_learner: false,
            is_latest,
        };
        Ok(at)
    }

    /// Checks the identity of a server that has started.
    fn on_started(&mut self, at: usize, status: &Status) {
        self.context.record(Some(status.node), What::Started);
        self.context.note(format!("m{} is {}", at + 1, status.node));
        if self.context.lock().cluster != Some(status.cluster) {
            self.on_new_cluster(at, status);
        }
        self.bootstrap.1.insert(at);
        let (node, is_unused) = (status.node, self.nodes.insert(status.node));
        let host = &mut self.hosts[at];
        let (directory, is_correct) = match host.directory {
            Directory::Of(before) => (Directory::Of(node), node == before),
            Directory::Damaged(before) => (host.directory, node == before),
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
        host.running.iter_mut().for_each(|running| running.is_checked = true);
        if !is_correct {
            let message =
                format!("the directory of m{} was {before:?}, and its server is {node} now", at + 1);
            self.violate(0, "one node id for each directory", message);
        }
    }

    /// Checks a cluster that servers have created. There may be an earlier one, if that never had a majority.
    fn on_new_cluster(&mut self, at: usize, status: &Status) {
        let (initial_members, started) = &self.bootstrap;
        if self.was_settled || started.len() > initial_members / 2 {
            let message = format!("m{} belongs to another cluster than the servers {:?}", at + 1, self.nodes);
            self.violate(0, "one cluster", message);
        }
        if self.context.lock().cluster.is_some() {
            self.begin_cluster();
        }
        self.bootstrap.0 = status.addresses.len().max(1);
        self.context.lock().cluster = Some(status.cluster);
        self.context.count(Count::ClustersCreated);
    }

    /// Forgets the current cluster. The next server that starts belongs to a new one.
    pub(super) fn begin_cluster(&mut self) {
        self.bootstrap = (0, [].into());
        self.nodes.clear();
        (self.was_settled, self.is_reconfiguring) = (false, true);
        let mut shared = self.context.lock();
        shared.cluster = None;
        for group in &mut shared.groups {
            group.incarnation += 1;
            group.history = Default::default();
            group.removed.clear();
        }
    }
}
