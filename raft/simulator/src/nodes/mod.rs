//! Simulates a cluster of bare nodes, step by step, so that the [checker](crate::checker) sees each step.
//!
//! | file | |
//! |---|---|
//! | `actions` | the faults and operations of the plan |
//! | `machine` | what the nodes of all groups on a machine share |
//! | `group` | a Raft group on the machines |
//! | `node`, `process` | a node: what survives the end of its process, and what does not |
//! | `lifecycle` | starts and ends processes |
//! | `main_loop` | what a process does when an event has happened: one turn of the runtime's loop |
//! | `leadership_guards` | work that only the leader may do |
//! | `jobs` | the work of disks and state machines |
//! | `network` | messages between nodes |
//! | `clients` | the clients of the cluster |
//! | `failure_detector` | machines monitor each other, so that groups can quiesce |
//! | `liveness_phase` | the end, when the cluster must recover |

mod actions;
mod clients;
mod failure_detector;
mod group;
mod jobs;
mod leadership_guards;
mod lifecycle;
mod liveness_phase;
mod machine;
mod main_loop;
mod network;
mod node;
mod process;

use std::time::Duration;

use slog::{Discard, Logger, o};

pub(crate) use group::{Group, GroupState};
pub(crate) use lifecycle::DIRECTORY;
pub(crate) use machine::Machine;
pub(crate) use network::{Packet, machine_of};
pub(crate) use node::Node;
pub(crate) use process::Process;
/// A request of a client or an operator to a node. It is renamed here, because [`Request`](crate::Request) is what a
/// workload lets a client do.
pub(crate) use quorate::internals::Request as Order;

use actions::Actions;
use clients::Reported;
use failure_detector::Signal;
use network::Network;

use super::{
    checker::FORGOTTEN,
    counts::{Count, Counts},
    plan::{Plan, PowerLoss},
    trace::{Trace, What},
    violation::{BrokenGuarantee, Violation, ensure},
    workload::Workload,
    world::{ActiveFaults, EventQueue},
};
use quorate::{NodeId, StateRole};

/// If so many events happen at the same simulated time, the simulation is in an endless loop.
const AT_ONCE_MAX: u32 = 1_000_000;

/// How often the progress of the cluster is checked.
const PROGRESS: Duration = Duration::from_millis(100);

/// One simulated cluster.
pub(crate) struct NodeCluster<W: Workload> {
    pub(crate) plan: Plan,
    pub(crate) now: Duration,
    pub(crate) machines: Vec<Machine>,
    /// The current group: the one that the current event belongs to.
    pub(crate) group: Box<Group<W>>,
    /// The other groups by their numbers, with `None` in the place of the current one.
    others: Vec<Option<Box<Group<W>>>>,
    pub(crate) network: Network,
    pub(crate) trace: Trace,
    pub(crate) counts: Counts,
    faults: ActiveFaults,
    actions: Actions,
    /// The planned events, each with its group.
    event_queue: EventQueue<(usize, Event<W>)>,
    logger: Logger,
    /// Whether the fault phase is over.
    is_liveness_phase: bool,
    is_done: bool,
}

/// Everything that can be planned.
pub(crate) enum Event<W: Workload> {
    /// A turn of a node's loop.
    Turn { at: usize, boot: u32 },
    /// A message arrives.
    Arrival(Packet),
    /// A node's disk has finished its jobs.
    Written { at: usize, boot: u32 },
    /// A node's state machine has finished its jobs.
    Applied { at: usize, boot: u32 },
    /// A snapshot is finished.
    SnapshotMade { at: usize, boot: u32 },
    /// A machine's process is started.
    Start { at: usize, boot: u32 },
    /// A machine tells the others that it is running.
    ServerHeartbeats { at: usize, boot: u32 },
    /// Such a signal arrives.
    Signal(Signal),
    /// The transport of a machine reports another one as down.
    DownReport { at: usize, down: NodeId },
    /// A machine deletes its files of a group that was removed.
    DeleteReplica(usize),
    /// A client does something.
    ClientTurn(usize),
    /// A client learns how its request has ended.
    ClientOutcome(Reported<W::Machine>),
    /// A client gives up waiting for an answer.
    ClientTimeout { client: usize, number: u64 },
    /// The planned action with this number begins.
    Action(usize),
    /// The action continues with its next step, or ends.
    ActionStep { number: usize, step: usize },
    /// The fault phase is over.
    LivenessPhase,
    /// Checks whether the cluster has recovered.
    CheckRecovery,
    /// Checks whether the cluster makes progress.
    CheckProgress,
}

/// The result of an event. It is an error if a guarantee was violated.
pub(crate) type Step = Result<(), Seen>;

/// A violation, and the node where it was seen.
pub(crate) struct Seen {
    broken: BrokenGuarantee,
    node: Option<NodeId>,
}

impl From<BrokenGuarantee> for Seen {
    fn from(broken: BrokenGuarantee) -> Self {
        Self { broken, node: None }
    }
}

impl BrokenGuarantee {
    /// Adds the node where it was seen.
    pub(crate) fn at(self, node: NodeId) -> Seen {
        Seen { broken: self, node: Some(node) }
    }
}

impl<W: Workload> NodeCluster<W> {
    /// Creates the cluster of a plan.
    pub(crate) fn new(plan: Plan, workload: W, keeps_records: bool) -> Self {
        let all = plan.voters + plan.learners + plan.spares;
        let mut cluster = Self::empty(plan, workload, keeps_records);
        for id in (1..=all).map(NodeId) {
            cluster.set_up(id, cluster.group.initial_members.clone());
        }
        cluster.set_up_further_groups();
        cluster
    }

    /// Creates a cluster without nodes.
    fn empty(plan: Plan, workload: W, keeps_records: bool) -> Self {
        Self {
            now: Duration::ZERO,
            machines: Vec::new(),
            group: Box::new(Group::new(&plan, 0, workload)),
            others: vec![None],
            network: Network::new(plan.seed, plan.network.clone(), plan.machines.snapshot_bytes),
            trace: Trace::new(keeps_records),
            counts: Counts::default(),
            faults: ActiveFaults::default(),
            actions: Actions::default(),
            event_queue: EventQueue::new(),
            logger: Logger::root(Discard, o!()),
            is_liveness_phase: false,
            is_done: false,
            plan,
        }
    }

    /// Executes the whole plan.
    pub(crate) fn run(&mut self) -> Result<(), Violation> {
        self.begin();
        let mut at_once = 0;
        while !self.is_done
            && let Some((now, (group, event))) = self.event_queue.take(Duration::MAX)
        {
            at_once = if now == self.now { at_once + 1 } else { 0 };
            self.now = now;
            self.select_group(group);
            let step = does_time_pass(at_once)
                .and_then(|()| self.handle_event(event))
                .and_then(|()| self.receive_outcomes());
            if !self.classify(step)? {
                return Ok(());
            }
            self.receive_reports();
        }
        Ok(())
    }

    /// Returns whether the simulation continues after this step.
    pub(crate) fn classify(&mut self, step: Step) -> Result<bool, Violation> {
        let Err(Seen { broken, node }) = step else { return Ok(true) };
        if broken.guarantee == FORGOTTEN {
            // The consequences of a forgotten promise are not errors of the library.
            self.counts.count(Count::ForgottenPromises);
            self.record(node, What::Action(format!("the run ends: {}", broken.message)));
            return Ok(false);
        }
        let violation = broken.seen(self.now, self.group.number, node);
        self.record(node, What::Violation(violation.to_string()));
        Err(violation)
    }

    fn begin(&mut self) {
        (0..self.machines.len()).for_each(|at| self.plan_start(at, Duration::ZERO));
        self.begin_actions();
        self.in_each_group(|cluster| {
            if cluster.group.state == GroupState::Exists {
                cluster.begin_to_observe();
            }
        });
    }

    /// Begins to require progress of the current group, and starts its clients.
    pub(crate) fn begin_to_observe(&mut self) {
        self.plan_event(self.now + PROGRESS, Event::CheckProgress);
        self.begin_clients();
    }

    /// Plans the actions of the plan.
    pub(crate) fn begin_actions(&mut self) {
        for number in 0..self.plan.actions.len() {
            self.plan_event(self.plan.actions[number].at, Event::Action(number));
        }
        self.plan_event(self.plan.fault_phase, Event::LivenessPhase);
    }

    /// Plans an event in the current group.
    fn plan_event(&mut self, at: Duration, event: Event<W>) {
        self.event_queue.add(at, (self.group.number, event));
    }

    pub(crate) fn handle_event(&mut self, event: Event<W>) -> Step {
        match event {
            Event::Turn { at, boot } => self.turn(at, boot),
            Event::Arrival(packet) => self.arrive(packet),
            Event::Written { at, boot } => self.finish_write(at, boot),
            Event::Applied { at, boot } => self.finish_apply(at, boot),
            Event::SnapshotMade { at, boot } => self.finish_snapshot(at, boot),
            Event::Start { at, boot } => self.start(at, boot),
            Event::ServerHeartbeats { at, boot } => self.send_server_heartbeats(at, boot),
            Event::Signal(signal) => self.receive_server_heartbeat(signal),
            Event::DownReport { at, down } => {
                self.report_down(at, down);
                Ok(())
            }
            Event::DeleteReplica(at) => self.delete_replica(at),
            Event::ClientTurn(client) => self.client_turn(client),
            Event::ClientOutcome(told) => self.on_client_outcome(told),
            Event::ClientTimeout { client, number } => self.client_timeout(client, number),
            Event::Action(number) => self.begin_action(number),
            Event::ActionStep { number, step } => self.step_action(number, step),
            Event::LivenessPhase => self.begin_liveness_phase(),
            Event::CheckRecovery => self.poll_recovery(),
            Event::CheckProgress => self.check_progress(),
        }
    }

    /// Plans an event for a node. It only happens if the node's current process is still running.
    fn plan_for(&mut self, at: usize, after: Duration, event: impl FnOnce(usize, u32) -> Event<W>) {
        let boot = self.group.nodes[at].boot;
        self.plan_event(self.now + after, event(at, boot));
    }

    /// Plans that a machine deletes its files of the current group.
    pub(crate) fn plan_deletion(&mut self, at: usize, after: Duration) {
        self.plan_event(self.now + after, Event::DeleteReplica(at));
    }

    /// Plans the next step of an action.
    pub(crate) fn plan_step(&mut self, number: usize, step: usize, after: Duration) {
        self.plan_event(self.now + after, Event::ActionStep { number, step });
    }

    /// Returns the machine on which the group has this node.
    pub(crate) fn position(&self, id: NodeId) -> Option<usize> {
        self.group.nodes.iter().position(|node| node.id == id && !node.is_absent)
    }

    /// Returns the running node that leads the latest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leading = self.group.nodes.iter().enumerate().filter(|(at, _)| self.runs(*at));
        let terms = leading.filter_map(|(at, node)| {
            let driver = node.process.as_ref()?.driver()?;
            (driver.raw().role() == StateRole::Leader).then(|| (driver.raw().hard_state().term, at))
        });
        terms.max().map(|(_, at)| at)
    }

    /// Starts the time limits for progress again, because something has happened that progress depends on.
    pub(crate) fn disturb(&mut self) {
        self.group.is_disturbed = true;
        self.others.iter_mut().flatten().for_each(|group| group.is_disturbed = true);
    }

    fn check_progress(&mut self) -> Step {
        if self.group.state == GroupState::Removed {
            return Ok(());
        }
        let is_undisturbed = !std::mem::take(&mut self.group.is_disturbed);
        let reach = if is_undisturbed { self.reach() } else { None };
        self.plan_event(self.now + PROGRESS, Event::CheckProgress);
        if self.group.checker.check_progress(self.now, reach, is_undisturbed)? {
            self.counts.count(Count::ProgressExpected);
        }
        Ok(())
    }

    /// Adds a line to the trace.
    pub(crate) fn record(&mut self, node: Option<NodeId>, what: What) {
        self.trace.record(self.now, node, what);
    }
}

/// Checks that simulated time passes. An endless loop would also stop the search for a smaller plan.
pub(crate) fn does_time_pass(at_once: u32) -> Step {
    let message = || format!("{at_once} events happen at the same moment, probably in an endless loop");
    Ok(ensure(at_once < AT_ONCE_MAX, "progress of time", message)?)
}
