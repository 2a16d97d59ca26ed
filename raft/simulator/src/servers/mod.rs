//! Simulates the real [`Server`](quorate::Server), `Client` and `Admin`, through their public API.
//!
//! They run as ordinary blocking code on the threads of a [simulated operating system](crate::os). One further thread,
//! the [`ServerCluster`], executes the plan. It also plays the operators, who do what the guide and the error messages say.
//! So the simulation tests this advice too.
//!
//! | file | |
//! |---|---|
//! | `api` | all calls of the library's servers and clients |
//! | `ledger`, `load`, `history` | the replicated state, what makes it slow or large, and the checks of its replies |
//! | `program`, `clients` | the programs of servers and of clients |
//! | `workload` | a user's own state, in memory or on disk, its earlier program, and the work that it does on the leader |
//! | `capture` | the messages between the servers, for the trace |
//! | `shared` | what all threads know together |
//! | `hosts` | starts and stops the programs of servers, and checks their identities |
//! | `advice` | what an operator does when a program has ended |
//! | `admin` | administrative operations |
//! | `faults` | the other actions of a plan |
//! | `liveness` | checks that the cluster settles and that clients are served |

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other variants are handled in the same way, including future ones"
)]

mod admin;
mod advice;
mod api;
mod capture;
mod clients;
mod database;
mod faults;
mod history;
mod hosts;
mod ledger;
mod liveness;
mod load;
mod program;
mod shared;
#[cfg(test)]
mod tests;
mod workload;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::NodeId;

use self::{
    admin::Operators,
    faults::{
        damage::Repairs,
        divergence::{self, AdminTask},
        growth::Growth,
        network::Network,
        panics::FailureOperator,
    },
    hosts::Host,
    shared::{Context, GroupState, Shared},
};
use crate::{
    os,
    plan::{Action, AdminOp, Plan, ServerAction},
    random::Random,
    simulation::Report,
    trace::{Trace, What},
    typed::AnyTypedWorkload,
    violation::{BrokenGuarantee, Violation},
    world::{ActiveFaults, EventQueue},
};

/// The interval at which the main thread looks at the programs and the operations.
const TICK: Duration = Duration::from_millis(20);

/// Why an action has ended early.
enum Abort {
    /// The cluster could not survive the action now, or the action makes no sense. The simulation continues.
    Skipped(&'static str),
    /// A guarantee is violated, which ends the simulation. The violation is in [`Shared`].
    Violated,
    /// Nothing more can be checked, which ends the simulation.
    Ended,
}

type Step<T = ()> = Result<T, Abort>;

/// Executes a plan, and plays the operators.
struct ServerCluster {
    context: Context,
    random: Random,
    hosts: Vec<Host>,
    network: Network,
    operators: Operators,
    failures: FailureOperator,
    repairs: Repairs,
    growth: Growth,
    faults: ActiveFaults,
    /// The next steps of the faults, each with the number of its fault.
    fault_steps: EventQueue<(usize, usize)>,
    /// The number of the latest fault that is not an action of the plan.
    next_fault: usize,
    /// The number of initial members of the current cluster, and the hosts whose servers have started in it.
    bootstrap: (usize, BTreeSet<usize>),
    /// The node ids that servers of the current cluster have had.
    nodes: BTreeSet<NodeId>,
    /// Whether the current cluster has been settled at any time.
    was_settled: bool,
    /// Whether servers or replicas may have come or gone since the cluster was last settled.
    is_reconfiguring: bool,
    /// When a server has lost data, if one has since then.
    lost_data_at: Option<Duration>,
    /// How many initial members have lost their data before the cluster was settled for the first time.
    emptied_initial_members: usize,
    /// The time of the latest action. What a server has published before may be out of date.
    last_action: Duration,
    /// The number of the latest probe.
    probes: u64,
    /// The rebuilds that run beside the other actions.
    rebuilds: Vec<AdminTask<()>>,
}

/// Executes a plan on whole servers, with the user's workloads for the first groups, or without any.
pub(crate) fn run(mut plan: Plan, workloads: Vec<Box<dyn AnyTypedWorkload>>, keeps_records: bool) -> Report {
    workload::adapt(&mut plan, &workloads);
    let groups = (0..=plan.groups.len())
        .map(|group| GroupState { is_wanted: exists_at_first(&plan, group), ..GroupState::default() });
    let shared = Shared { trace: Trace::new(keeps_records), groups: groups.collect(), ..Shared::default() };
    let shared = Arc::new(Mutex::new(shared));
    let config =
        os::Config { time_limit: Duration::MAX, keep_trace: keeps_records, ..os::Config::new(plan.seed) };
    divergence::correct_program();
    let of_cluster = Arc::clone(&shared);
    let outcome = os::run(config, move |os| {
        let context = Context { os, plan: Arc::new(plan), shared: of_cluster };
        workload::install(Some(context.clone()), workloads);
        let _violated = ServerCluster::new(context).run();
    });
    workload::install(None, Vec::new());
    let Shared { mut trace, counts, violation, requests, .. } = std::mem::take(&mut *shared.lock());
    let violation = violation.or_else(|| {
        let failure = outcome.result.err()?;
        let guarantee =
            if let os::Failure::Panic { .. } = failure { Violation::NO_PANIC } else { "progress of threads" };
        Some(BrokenGuarantee::new(guarantee, failure.to_string()).seen(outcome.elapsed, 0, None))
    });
    trace.fold(outcome.digest);
    trace.merge(capture::messages(outcome.captured));
    if let Some(violation) = &violation {
        trace.record(outcome.elapsed, None, What::Violation(violation.to_string()));
    }
    Report { simulated: outcome.elapsed, counts, requests, trace, violation }
}

/// Returns whether the programs start a group from the beginning.
fn exists_at_first(plan: &Plan, group: usize) -> bool {
    let mut actions = plan.actions.iter().filter(|planned| group > 0 && planned.group == group);
    let first = actions.find_map(|planned| match planned.action {
        Action::Server(ServerAction::Admin {
            op: op @ (AdminOp::CreateGroup | AdminOp::RemoveGroup),
            ..
        }) => Some(op),
        _ => None,
    });
    first != Some(AdminOp::CreateGroup)
}

impl ServerCluster {
    fn new(context: Context) -> Self {
        let hosts = Host::all(&context);
        Self {
            random: Random::new(context.plan.seed, "servers"),
            network: Network::new(&context, &hosts),
            operators: Operators::new(&context),
            failures: FailureOperator::new(),
            repairs: Repairs::default(),
            growth: Growth::default(),
            faults: ActiveFaults::default(),
            fault_steps: EventQueue::new(),
            next_fault: context.plan.actions.len(),
            hosts,
            context,
            bootstrap: (0, BTreeSet::new()),
            nodes: BTreeSet::new(),
            was_settled: false,
            is_reconfiguring: true,
            lost_data_at: None,
            emptied_initial_members: 0,
            last_action: Duration::ZERO,
            probes: 0,
            rebuilds: Vec::new(),
        }
    }

    fn run(&mut self) -> Step {
        let plan = Arc::clone(&self.context.plan);
        self.publish_addresses();
        self.start_clients();
        (0..self.hosts.len()).for_each(|at| self.update_machine(at));
        if workload::exists() {
            // Faults that only delay the bootstrap would show nothing about the user's state.
            self.expect(Self::why_unsettled)?;
        }
        let mut previous = Duration::ZERO;
        for (number, planned) in plan.actions.iter().enumerate() {
            self.run_for(planned.at.saturating_sub(previous))?;
            previous = planned.at;
            self.context.note(format!("#{number} in group {}: {}", planned.group, planned.action));
            match self.execute(number, planned.group, &planned.action) {
                Err(Abort::Skipped(reason)) => self.context.note(format!("#{number} is skipped: {reason}")),
                done => done?,
            }
        }
        self.run_for(plan.fault_phase.saturating_sub(previous))?;
        self.liveness_phase()
    }

    fn now(&self) -> Duration {
        self.context.now()
    }

    /// Lets time pass.
    fn run_for(&mut self, time: Duration) -> Step {
        if !time.is_zero() {
            self.run_until(time, |_| false)?;
        }
        Ok(())
    }

    /// Lets time pass until `is_done` returns true, or for `limit` at most. Returns the last result of `is_done`.
    fn run_until(&mut self, limit: Duration, mut is_done: impl FnMut(&Self) -> bool) -> Step<bool> {
        let end = self.now() + limit;
        loop {
            self.tick()?;
            let (is_done, rest) = (is_done(self), end.saturating_sub(self.now()));
            if is_done || rest.is_zero() {
                return Ok(is_done);
            }
            os::sleep(TICK.min(rest));
        }
    }

    fn tick(&mut self) -> Step {
        self.tick_faults();
        self.tick_network();
        self.tick_hosts();
        self.tick_operators();
        self.tick_failures();
        self.tick_repairs();
        self.check_growth();
        self.remove_lost_groups();
        self.tick_settled();
        self.publish_addresses();
        if self.context.lock().violation.is_some() { Err(Abort::Violated) } else { Ok(()) }
    }

    /// Runs `steps` while the clients send nothing except for probes.
    fn while_idle(&mut self, steps: impl FnOnce(&mut Self) -> Step) -> Step {
        let was_idle = std::mem::replace(&mut self.context.lock().is_idle, true);
        let result = steps(self);
        self.context.lock().is_idle = was_idle;
        result
    }

    /// Records a violation that the main thread has found.
    fn violate(&self, group: usize, guarantee: &'static str, message: String) -> Abort {
        self.context.report(group, Err(BrokenGuarantee::new(guarantee, message)));
        Abort::Violated
    }

    /// Records that an action changes the cluster now.
    fn disturb(&mut self) {
        self.last_action = self.now();
        self.operators.expectation = None;
        self.context.lock().settled_since = None;
    }
}

/// Skips an action for this reason, unless the condition holds.
const fn require(condition: bool, reason: &'static str) -> Step {
    if condition { Ok(()) } else { Err(Abort::Skipped(reason)) }
}
