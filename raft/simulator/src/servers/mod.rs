//! Simulates the real [`Server`](quorate::Server), `Client` and `Admin`, through their public API.
//!
//! They run as ordinary blocking code on the threads of a [simulated operating system](crate::os). An
//! additional thread, the [`ServerCluster`], executes the plan. It also simulates operators who follow the
//! guide and the error messages, so that advice is tested too.
//!
//! | file | |
//! |---|---|
//! | `cluster` | the main thread |
//! | `hosts` | starts and stops server processes, and checks their identities |
//! | `injector`, `network` | long-lasting faults, connection resets, and servers of other clusters |
//! | `operators` | administrative operations, and operator responses to errors |
//! | `program`, `clients` | the server and client applications |
//! | `checks` | liveness, repairs, log size and change feeds |
//! | `scenarios` | the actions of a plan |
//! | `api` | wrappers for the library's server and client API |
//! | `ledger`, `load`, `history` | the state machine, its artificial delays and padding, and reply checks |
//! | `workload` | a user's in-memory or on-disk state machine, its previous version, and its leader-only code |
//! | `bare_nodes` | an alternative mode: standalone `Node`s with a lossy transport |
//! | `heavy` | an alternative mode: servers with large data, and their resource and latency bounds |
//! | `names` | server and group names for traces and violations |
//! | `shared` | state shared by all threads |

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other variants are handled in the same way, including future ones"
)]

mod api;
mod bare_nodes;
mod checks;
mod clients;
mod cluster;
mod database;
mod heavy;
mod history;
mod hosts;
mod injector;
mod ledger;
mod load;
pub(crate) mod names;
mod network;
mod operators;
mod program;
mod scenarios;
pub(crate) mod shared;
#[cfg(test)]
mod tests;
mod workload;

use std::{rc::Rc, sync::Arc, time::Duration};

use parking_lot::Mutex;

pub(crate) use self::workload::contract::ContractCheck;
use self::{
    cluster::ServerCluster,
    scenarios::divergence,
    shared::{Context, GroupState, Shared, name_of},
};
use crate::{
    os,
    plan::{Action, AdminOp, Plan, Planned},
    simulation::Report,
    trace::{RecordKind, Story, Trace},
    typed::AnyTypedWorkload,
    violation::{BrokenGuarantee, Violation},
};

/// The interval at which the main thread polls the server processes and the admin operations.
const TICK: Duration = Duration::from_millis(20);

/// The reason why an action ended early.
enum Abort {
    /// The action is not applicable now, or the cluster could not survive it. The simulation continues.
    Skipped(&'static str),
    /// A guarantee is violated, which ends the simulation. The violation is in [`Shared`].
    Violated,
    /// Nothing more can be checked, which ends the simulation.
    Ended,
}

type Step<T = ()> = Result<T, Abort>;

/// Executes a plan. `workloads` holds the user's workloads in group order, and may be empty.
pub(crate) fn run(
    mut plan: Plan,
    workloads: &[Rc<dyn AnyTypedWorkload>],
    keeps_records: bool,
    contract: ContractCheck,
) -> Report {
    workload::adapt(&mut plan, workloads);
    let groups = (0..=plan.groups.len())
        .map(|group| GroupState { is_wanted: exists_at_first(&plan, group), ..GroupState::default() });
    let has_workload = !workloads.is_empty();
    let mut trace = Trace::new(keeps_records);
    if has_workload && keeps_records {
        trace.story = Some(Story::default());
    }
    let shared = Shared { trace, groups: groups.collect(), ..Shared::default() };
    let shared = Arc::new(Mutex::new(shared));
    let config = os::Config { time_limit: Duration::MAX, ..os::Config::new(plan.seed) };
    divergence::correct_program();
    names::reset(&plan);
    let (cluster_shared, cluster_workloads) = (Arc::clone(&shared), workloads.to_vec());
    let outcome = os::run(config, move |os| {
        let context = Context { os, plan: Arc::new(plan), shared: cluster_shared };
        workload::install(Some(context.clone()), cluster_workloads);
        let _violated = if context.plan.bare_nodes {
            bare_nodes::run(&context)
        } else if let Some(load) = context.plan.load {
            heavy::run(&context, load)
        } else {
            ServerCluster::new(context).run()
        };
    });
    workload::install(None, Vec::new());
    let Shared { mut trace, mut counts, mut violation, requests, steps, scripts, .. } =
        std::mem::take(&mut *shared.lock());
    violation = violation.or_else(|| {
        let failure = outcome.result.err()?;
        Some(describe_failure(&failure, has_workload).seen(outcome.elapsed, name_of(0), None))
    });
    trace.fold(outcome.digest);
    let checks_contract =
        contract == ContractCheck::Always || (contract == ContractCheck::OnViolation && violation.is_some());
    let broken_contract = match workload::contract::check_blocked_calls() {
        Err(broken) => Some(broken.seen(outcome.elapsed, name_of(0), None)),
        Ok(()) => scripts.iter().filter(|_| checks_contract).find_map(|(group, script)| {
            let broken = workload::contract::check(&*workloads[*group], script, &mut counts).err()?;
            Some(broken.seen(outcome.elapsed, name_of(*group), None))
        }),
    };
    if broken_contract.is_some() {
        // This is the cause of any other violation, and the cluster's story does not explain it.
        violation = broken_contract;
    } else if let Some(violation) = &violation {
        trace.record(violation.at, None, RecordKind::Violation(violation.to_string()));
        if let Some(story) = &mut trace.story {
            story.end(violation.at, steps.explain(violation));
        }
    }
    trace.finish(names::group);
    Report { simulated: outcome.elapsed, counts, requests, trace, violation }
}

fn describe_failure(failure: &os::Failure, has_workload: bool) -> BrokenGuarantee {
    match failure {
        // Thread names mean nothing to users, so report the process, which is named after the server or
        // client.
        os::Failure::Panic { thread, message } if has_workload => {
            let process = thread.split('/').nth(1).unwrap_or(thread);
            BrokenGuarantee::new(Violation::NO_PANIC, format!("{process} has panicked: {message}"))
        }
        os::Failure::Panic { .. } => BrokenGuarantee::new(Violation::NO_PANIC, failure.to_string()),
        _ => BrokenGuarantee::new("progress of threads", failure.to_string()),
    }
}

/// Returns whether a group exists from the start of the simulation, instead of being created by an action.
fn exists_at_first(plan: &Plan, group: usize) -> bool {
    let mut actions = plan.actions.iter().filter(|planned| group > 0 && planned.group == group);
    let first = actions.find_map(|planned| match planned.action {
        Action::Admin { op: op @ (AdminOp::CreateGroup | AdminOp::RemoveGroup), .. } => Some(op),
        _ => None,
    });
    first != Some(AdminOp::CreateGroup)
}

/// Executes action `number` of the plan, and counts it as executed or skipped. A skip is not an error.
fn execute_counted(
    context: &Context,
    number: usize,
    planned: &Planned,
    action: impl FnOnce() -> Step,
) -> Step {
    let text = match planned.group {
        0 => planned.action.to_string(),
        group => format!("in {}, {}", name_of(group), planned.action),
    };
    context.note(format!("#{number} {text}"));
    // Faults are added to the story by `inject` instead, once it has chosen the target server.
    let is_fault = matches!(planned.action, Action::Fault { .. });
    let result = if is_fault { action() } else { tell_action(context, text, action) };
    let skipped = if let Err(Abort::Skipped(reason)) = result { Some(reason) } else { None };
    context.lock().counts.count_action(&planned.action, skipped);
    let Some(reason) = skipped else { return result };
    context.note(format!("#{number} is skipped: {reason}"));
    Ok(())
}

/// Executes an action and records it in the story.
fn tell_action(context: &Context, text: String, action: impl FnOnce() -> Step) -> Step {
    let told = context.tell(|story, now| story.add_fault(now, text));
    let result = action();
    if let (Some(event), Err(Abort::Skipped(reason))) = (told, &result) {
        context.tell(|story, _| story.amend(event, &format!(" (skipped, because {reason})")));
    }
    result
}

/// Skips the current action with `reason` unless `condition` holds.
const fn require(condition: bool, reason: &'static str) -> Step {
    if condition { Ok(()) } else { Err(Abort::Skipped(reason)) }
}
