//! Simulates the real [`Server`](quorate::Server), `Client` and `Admin`, through their public API.
//!
//! They run as ordinary blocking code on the threads of a [simulated operating system](crate::os). One
//! further thread, the [`ServerCluster`], executes the plan. It also plays the operators, who do what the
//! guide and the error messages say. So the simulation tests this advice too.
//!
//! | file | |
//! |---|---|
//! | `cluster` | the main thread |
//! | `hosts` | starts and stops the programs of servers, and checks their identities |
//! | `injector`, `network` | the faults that last for a while, connections that break, and servers of other clusters |
//! | `operators` | administrative operations, and what an operator does after an error |
//! | `program`, `clients` | the programs of servers and of clients |
//! | `checks` | progress, repairs, and the size of the logs |
//! | `scenarios` | the actions of a plan |
//! | `api` | all calls of the library's servers and clients |
//! | `ledger`, `load`, `history` | the replicated state, what makes it slow or large, and the checks of its replies |
//! | `workload` | a user's own state, in memory or on disk, its earlier program, and the work that it does on the leader |
//! | `bare_nodes` | a second program for the same machines: a `Node` with a lossy transport |
//! | `heavy` | a third one: servers with large data, and the bounds that they must keep |
//! | `names` | what servers and groups are called in traces and violations |
//! | `shared` | what all threads know together |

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

use self::{
    cluster::ServerCluster,
    scenarios::divergence,
    shared::{Context, GroupState, Shared, name_of},
};
use crate::{
    os,
    plan::{Action, AdminOp, Plan, Planned},
    simulation::Report,
    trace::{Story, Trace, What},
    typed::AnyTypedWorkload,
    violation::{BrokenGuarantee, Violation},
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

/// Executes a plan, with the user's workloads for the first groups, or without any.
pub(crate) fn run(mut plan: Plan, workloads: Vec<Rc<dyn AnyTypedWorkload>>, keeps_records: bool) -> Report {
    workload::adapt(&mut plan, &workloads);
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
    let of_cluster = Arc::clone(&shared);
    let outcome = os::run(config, move |os| {
        let context = Context { os, plan: Arc::new(plan), shared: of_cluster };
        workload::install(Some(context.clone()), workloads);
        let _violated = if context.plan.bare_nodes {
            bare_nodes::run(&context)
        } else if let Some(load) = context.plan.load {
            heavy::run(&context, load)
        } else {
            ServerCluster::new(context).run()
        };
    });
    workload::install(None, Vec::new());
    let Shared { mut trace, counts, violation, requests, steps, .. } = std::mem::take(&mut *shared.lock());
    let violation = violation.or_else(|| {
        Some(describe_failure(&outcome.result.err()?, has_workload).seen(outcome.elapsed, name_of(0), None))
    });
    trace.fold(outcome.digest);
    if let Some(violation) = &violation {
        trace.record(violation.at, None, What::Violation(violation.to_string()));
        if let Some(story) = &mut trace.story {
            story.end(violation.at, steps.explain(violation));
        }
    }
    trace.finish(names::group);
    Report { simulated: outcome.elapsed, counts, requests, trace, violation }
}

fn describe_failure(failure: &os::Failure, has_workload: bool) -> BrokenGuarantee {
    match failure {
        // A user does not know the threads. The name of the process is that of the server or the client.
        os::Failure::Panic { thread, message } if has_workload => {
            let process = thread.split('/').nth(1).unwrap_or(thread);
            BrokenGuarantee::new(Violation::NO_PANIC, format!("{process} has panicked: {message}"))
        }
        os::Failure::Panic { .. } => BrokenGuarantee::new(Violation::NO_PANIC, failure.to_string()),
        _ => BrokenGuarantee::new("progress of threads", failure.to_string()),
    }
}

/// Returns whether the programs start a group from the beginning.
fn exists_at_first(plan: &Plan, group: usize) -> bool {
    let mut actions = plan.actions.iter().filter(|planned| group > 0 && planned.group == group);
    let first = actions.find_map(|planned| match planned.action {
        Action::Admin { op: op @ (AdminOp::CreateGroup | AdminOp::RemoveGroup), .. } => Some(op),
        _ => None,
    });
    first != Some(AdminOp::CreateGroup)
}

/// Executes the action of the plan that has this number, and counts whether it was skipped.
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
    // `inject` adds a fault to the story, after it has chosen the server.
    let is_fault = matches!(planned.action, Action::Fault { .. });
    let result = if is_fault { action() } else { tell_action(context, text, action) };
    let skipped = if let Err(Abort::Skipped(reason)) = result { Some(reason) } else { None };
    context.lock().counts.count_action(&planned.action, skipped);
    let Some(reason) = skipped else { return result };
    context.note(format!("#{number} is skipped: {reason}"));
    Ok(())
}

/// Executes an action, and tells the story of it.
fn tell_action(context: &Context, text: String, action: impl FnOnce() -> Step) -> Step {
    let told = context.tell(|story, now| story.add_fault(now, text));
    let result = action();
    if let (Some(event), Err(Abort::Skipped(reason))) = (told, &result) {
        context.tell(|story, _| story.amend(event, &format!(" (skipped, because {reason})")));
    }
    result
}

/// Skips an action for this reason, unless the condition holds.
const fn require(condition: bool, reason: &'static str) -> Step {
    if condition { Ok(()) } else { Err(Abort::Skipped(reason)) }
}
