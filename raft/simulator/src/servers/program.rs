//! The main function of a server process. It starts the server and its groups, and publishes the status reported by the
//! public API.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use quorate::{
    GroupId, NodeId,
    admin::{AdminError, Comparison},
    client::SessionUsage,
    node::{Failure, StateError, StopReason},
    server::ServerError,
};

use super::{
    api::{self, AdminRequest, AnyServer, Placement, ServerOptions},
    handle::Handle,
    leadership::{self, HeldGuards},
};
use crate::{
    Random,
    context::{Context, group_name, local, names},
    history::{check_initial_state, check_rules},
    ledger::{Contents, bugs::check_alarms},
    os,
    plan::Plan,
    violation::ensure,
};

/// The interval at which the program publishes its status, and looks for groups to start.
pub const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which the program reads the states of its replicas.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The [incarnation](crate::context::GroupState::incarnation) of a group, and its handle.
type StartedGroup = (u64, Arc<dyn Handle>);

/// The node ID of a group's current replica on this server, and the IDs of its deleted replicas.
type ReplicaIds = (Option<NodeId>, BTreeSet<NodeId>);

/// What the server processes run: a user's workload, or the library's own tests.
pub trait Application: Send + Sync {
    /// Returns the time within which all initial members start.
    fn start_spread(&self) -> Duration;

    /// Returns whether the initial members start with the latest release.
    fn starts_with_latest(&self, plan: &Plan, random: &mut Random) -> bool;

    /// Returns whether a new server gets the latest release, given that a member has it.
    fn joins_with_latest(&self, random: &mut Random) -> bool;

    /// Returns whether all data is on the simulated disk, so that it can move to another machine.
    fn has_movable_data(&self) -> bool;

    /// Starts a server in the current process. `place` is its host index and data directory.
    fn start_server(
        &self,
        context: &Context,
        place: (usize, &str),
        options: &ServerOptions,
    ) -> Result<Box<dyn AnyServer>, ServerError>;

    /// Called when the server has started.
    fn on_started(&self, _program: &Arc<Program>) {}

    /// Called when the server has started an incarnation of a group.
    fn on_group_started(&self, _program: &Program, _group: usize, _handle: &Arc<dyn Handle>) {}

    /// Starts the application's leader-only code for a group. Called once per process.
    fn spawn_leader_code(&self, _program: &Arc<Program>, _group: usize) {}

    /// Called each time before the server publishes its status.
    fn on_status(&self, _program: &Program) {}

    /// Returns whether the failure of a replica is intended. After any other, the process exits.
    fn expects(&self, _failure: &Failure) -> bool {
        false
    }
}

/// The host whose program must not start the named groups yet.
#[derive(Default)]
pub(crate) struct DelayedGroups {
    pub(crate) host: Option<usize>,
}

/// A server and its groups. Only threads of the server's process may hold a strong reference to a `Program`.
pub struct Program {
    pub context: Context,
    application: Arc<dyn Application>,
    pub server: Box<dyn AnyServer>,
    /// The index of the server's machine.
    pub host: usize,
    output: Arc<Mutex<Output>>,
    /// The groups that were started.
    groups: Mutex<BTreeMap<usize, StartedGroup>>,
    replicas: Mutex<BTreeMap<GroupId, ReplicaIds>>,
}

/// State shared between a server process and the main thread.
#[derive(Default)]
pub struct Output {
    pub(crate) program: Weak<Program>,
    pub(crate) status: Option<Arc<Status>>,
    /// Recent state samples of each replica on this server, keyed by group, newest first.
    pub samples: BTreeMap<usize, VecDeque<Sample>>,
    pub(super) guards: Arc<Mutex<HeldGuards>>,
    pub(crate) exit: Option<Exit>,
    /// The main thread sets this to make the program stop its server.
    pub(super) should_stop: bool,
    /// The main thread sets this to make the samples include the position of every command.
    pub(crate) wants_positions: bool,
}

/// A server's view of the cluster at one point in time.
pub struct Status {
    pub(crate) at: Duration,
    pub(crate) cluster: u64,
    pub node: NodeId,
    pub leader: Option<NodeId>,
    /// The term of the main group.
    pub(crate) term: u64,
    /// The voters of the main group.
    pub voters: BTreeSet<NodeId>,
    /// The read replicas that have joined.
    pub(crate) learners: BTreeSet<NodeId>,
    /// Whether any replica on this server is a voter.
    pub(crate) has_vote: bool,
    /// Whether a replica on this server considers its disk full. Free space is only rechecked periodically.
    pub(crate) is_full: bool,
    /// Whether the main group's membership is changing: it has a joint configuration, or its learners are not
    /// exactly the read replicas.
    pub(crate) is_changing: bool,
    pub(crate) addresses: BTreeMap<NodeId, String>,
    pub groups: Vec<Placement>,
    /// The main group's session usage.
    pub sessions: Option<SessionUsage>,
    pub(crate) divergences: Vec<Comparison>,
    /// The replica failures caused by injected bugs, by group.
    pub failures: BTreeMap<usize, Arc<Failure>>,
    /// The incarnation of each group that the program has started.
    pub(crate) started: BTreeMap<usize, u64>,
}

pub struct Sample {
    pub incarnation: u64,
    pub contents: Contents,
}

/// The reason why a server application exited.
pub(crate) enum Exit {
    NotStarted(ServerError),
    GroupNotStarted(ServerError),
    /// The server or one of its replicas has stopped.
    Stopped(StopReason),
}

impl Status {
    pub(crate) fn is_voter(&self) -> bool {
        self.voters.contains(&self.node)
    }

    /// Returns what the server knows about a named group.
    pub fn group(&self, group: usize) -> Option<&Placement> {
        let name = group_name(group)?;
        self.groups.iter().find(|overview| overview.name == name)
    }
}

impl Program {
    /// Returns the handle of a group and its incarnation, if the group was started.
    pub(crate) fn group(&self, group: usize) -> Option<StartedGroup> {
        self.groups.lock().get(&group).cloned()
    }

    /// Executes an admin operation. Returns whether replicas are still moving after it completes.
    pub(crate) fn administer(&self, request: &AdminRequest) -> Result<bool, AdminError> {
        api::administer(&self.server.admin(), request)?;
        Ok(self.server.groups().iter().any(|group| group.is_moving))
    }

    fn all_groups(&self) -> BTreeMap<usize, StartedGroup> {
        self.groups.lock().clone()
    }

    /// Stores a group's handle. The first time, also spawns the thread that waits for leadership, if the plan has one.
    fn add_group(self: &Arc<Self>, group: usize, started: StartedGroup) {
        let plan = &self.context.plan;
        let handle = Arc::clone(&started.1);
        let earlier = self.groups.lock().insert(group, started);
        // A named group is added once per incarnation, and the main group repeatedly.
        if earlier.is_none() || group > 0 {
            self.application.on_group_started(self, group, &handle);
        }
        let keeps_guard = if group == 0 { plan.keeps_guard } else { plan.groups[group - 1].keeps_guard };
        if earlier.is_none()
            && keeps_guard
            && let Some(node) = self.server.main_group().status().map(|status| status.core.id)
        {
            let cluster = self.server.cluster_id();
            self.application.spawn_leader_code(self, group);
            let context = self.context.clone();
            let held = Arc::clone(&self.output.lock().guards);
            os::spawn("leader", move || leadership::run(&context, (cluster, group), node, &*handle, &held));
        }
    }

    /// Starts the groups that should run here, once the main thread has accepted this server's cluster.
    fn update_groups(self: &Arc<Self>) {
        let cluster = Some(self.server.cluster_id());
        if self.context.lock().cluster != cluster {
            return;
        }
        let incarnation = self.context.lock().groups[0].incarnation;
        self.add_group(0, (incarnation, self.server.main_group()));
        if local::<DelayedGroups>().borrow().host == Some(self.host) {
            return;
        }
        if let Err(error) = self.start_named_groups() {
            self.output.lock().exit.get_or_insert(Exit::GroupNotStarted(error));
        }
    }

    /// Starts each wanted group whose current incarnation is not running here yet.
    fn start_named_groups(self: &Arc<Self>) -> Result<(), ServerError> {
        let context = &self.context;
        for group in 1..=context.plan.groups.len() {
            let started = self.group(group).map(|(incarnation, _)| incarnation);
            let (incarnation, placement, removed) = match &context.lock().groups[group] {
                state if !state.is_wanted || started == Some(state.incarnation) => continue,
                state => (state.incarnation, state.placement.clone(), state.removed.clone()),
            };
            match self.server.start_group(group, &placement) {
                Ok(handle) => {
                    let is_new = ensure(
                        handle.id().is_none_or(|id| !removed.contains(&id)),
                        "finality of a group's removal",
                        || format!("`start` returned group {:?}, which was already removed", handle.id()),
                    );
                    context.report(group, is_new);
                    self.add_group(group, (incarnation, handle));
                }
                Err(
                    ServerError::GroupTimedOut { .. }
                    | ServerError::Stopped(_)
                    | ServerError::GroupRejected { .. }
                    | ServerError::GroupRemoved { .. },
                ) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads the state of each replica on this server, and compares it with what clients have seen.
    fn sample(&self) {
        let Self { context, output, .. } = self;
        let with_positions = output.lock().wants_positions;
        if context.lock().is_idle && !with_positions {
            // Sampling would keep idle groups from quiescing.
            return;
        }
        for (group, (incarnation, handle)) in self.all_groups() {
            let Some(contents) = handle.status().and_then(|_| handle.local_state(with_positions).ok()) else {
                output.lock().samples.remove(&group);
                continue;
            };
            context.report(group, check_initial_state(&contents.view, handle.id()));
            let checked =
                check_rules(&contents.view).and_then(|()| match &mut context.lock().groups[group] {
                    state if state.incarnation == incarnation => state.history.on_view(&contents.view),
                    _ => Ok(()),
                });
            context.report(group, checked);
            let mut output = output.lock();
            let samples = output.samples.entry(group).or_default();
            samples.push_front(Sample { incarnation, contents });
            samples.truncate(3);
        }
    }

    /// Checks that a deleted replica never reappears with the same node ID. Such a replica would have
    /// forgotten its votes.
    fn check_replica_ids(&self) {
        let server = self.server.status().core.id;
        for (group, (_, handle)) in self.all_groups() {
            let id = handle.id();
            let node = handle.status().map(|status| status.core.id);
            let Some(id) = id else { continue };
            // A missing replica that is still placed on this server was not deleted. It is restarting for a
            // skip, a rebuild or a repair.
            let is_placed = |it: &Placement| it.id == id && (it.is_moving || it.replicas.contains(&server));
            if node.is_none() && (id == GroupId::MAIN || self.server.groups().iter().any(is_placed)) {
                continue;
            }
            let mut replicas = self.replicas.lock();
            let (current, deleted) = replicas.entry(id).or_default();
            if let Some(before) = *current
                && Some(before) != node
            {
                deleted.insert(before);
            }
            *current = node;
            let is_new = node.is_none_or(|node| !deleted.contains(&node));
            let message = || format!("deleted replica {node:?} reappeared with the same ID");
            self.context.report(group, ensure(is_new, "one node ID per replica", message));
        }
    }

    /// Publishes the server's status until it stops, and returns the reason.
    fn watch(&self) -> StopReason {
        let Self { context, output, .. } = self;
        loop {
            let status = self.server.status();
            if let Some(reason) = status.stopped {
                return reason;
            }
            self.check_replica_ids();
            self.application.on_status(self);
            let groups = self.all_groups();
            let mut stopped = groups.values().filter_map(|(_, handle)| handle.status()?.stopped);
            if let Some(reason) =
                stopped.find(|reason| !matches!(reason, StopReason::Requested | StopReason::Removed))
            {
                return reason;
            }
            let failures = failures_of(&groups);
            if let Some(failure) = failures.values().find(|failure| !self.application.expects(failure)) {
                // Exit, so that an operator restarts the server. The main thread checks that a disk fault
                // explains the failure.
                return StateError::new(failure.to_string()).into();
            }
            let core = &status.core;
            let members = &core.membership;
            let own = self.server.server_status();
            let learners = BTreeSet::from_iter(own.read_replicas);
            let is_changing = members.voters.is_joint() || !members.learners.iter().eq(&learners);
            let status = Status {
                at: context.now(),
                cluster: self.server.cluster_id(),
                node: core.id,
                leader: core.leader,
                term: core.hard_state.term.0,
                voters: members.voters.nodes().collect(),
                learners,
                has_vote: has_vote(&groups),
                is_full: groups
                    .values()
                    .filter_map(|(_, handle)| handle.status())
                    .any(|it| it.is_storage_full),
                is_changing,
                addresses: self.server.addresses().into_iter().collect(),
                groups: self.server.groups(),
                sessions: self.server.session_usage(),
                divergences: own.divergences,
                failures,
                started: groups.iter().map(|(group, (incarnation, _))| (*group, *incarnation)).collect(),
            };
            for group in &status.groups {
                names::set_group(group.id, &group.name);
            }
            check_alarms(context, &status.divergences);
            // Publish more often during a join, so that the main thread sees the new server's brief learner
            // phase.
            let is_joining = status.leader == Some(status.node)
                && status.addresses.len() > status.voters.len() + status.learners.len();
            output.lock().status = Some(Arc::new(status));
            os::sleep(if is_joining { STATUS_INTERVAL / 10 } else { STATUS_INTERVAL });
            if output.lock().should_stop {
                break;
            }
        }
        self.server.stop().err().unwrap_or(StopReason::Requested)
    }
}

fn has_vote(groups: &BTreeMap<usize, StartedGroup>) -> bool {
    let mut replicas = groups.values().filter_map(|(_, handle)| handle.status());
    replicas.any(|status| status.core.membership.voters.contains(status.core.id))
}

fn failures_of(groups: &BTreeMap<usize, StartedGroup>) -> BTreeMap<usize, Arc<Failure>> {
    groups.iter().filter_map(|(group, (_, handle))| Some((*group, handle.status()?.failure?))).collect()
}

/// Runs the application's server on a host. When it stores an [`Exit`] in `output`, the simulator's main thread kills the
/// process.
pub(super) fn run(
    context: Context,
    application: Arc<dyn Application>,
    host: usize,
    options: &ServerOptions,
    output: Arc<Mutex<Output>>,
) {
    let server = match application.start_server(&context, (host, api::DIRECTORY), options) {
        Ok(server) => server,
        Err(error) => {
            output.lock().exit = Some(Exit::NotStarted(error));
            return;
        }
    };
    let program = Arc::new(Program {
        context,
        application,
        server,
        host,
        output,
        groups: Mutex::default(),
        replicas: Mutex::default(),
    });
    program.output.lock().program = Arc::downgrade(&program);
    let repeat = |name: &str, interval, step: fn(&Arc<Program>)| {
        let program = Arc::clone(&program);
        os::spawn(name, move || {
            loop {
                step(&program);
                os::sleep(interval);
            }
        });
    };
    repeat("groups", STATUS_INTERVAL, Program::update_groups);
    repeat("samples", SAMPLE_INTERVAL, |program| program.sample());
    program.application.on_started(&program);
    let reason = program.watch();
    program.output.lock().exit = Some(Exit::Stopped(reason));
}
