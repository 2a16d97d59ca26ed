//! Runs one simulation on a new operating system.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{
    Context, GroupState, Shared,
    local::{local, reset},
    name_of, names,
    step::Step,
};
use crate::{
    os,
    plan::{Action, AdminOp, Plan},
    trace::{RecordKind, Report, Trace},
    violation::{BrokenGuarantee, Violation},
};

/// Runs `main` as the main thread of a simulation. If the operating system aborts the run, `describe` turns its failure
/// into a violation. The caller must pass the report to [`finish`].
pub fn run(
    plan: Plan,
    trace: Trace,
    describe: fn(&os::Failure) -> String,
    main: impl FnOnce(Context) -> Step,
) -> Report {
    // A simulation that has panicked leaves its values behind.
    reset();
    names::start(&plan);
    let groups = (0..=plan.groups.len())
        .map(|group| GroupState { is_wanted: exists_at_first(&plan, group), ..GroupState::default() });
    let shared = Arc::new(Mutex::new(Shared { trace, groups: groups.collect(), ..Shared::default() }));
    let config = os::Config { time_limit: Duration::MAX, ..os::Config::new(plan.seed) };
    let outcome = os::run(config, |os| {
        let context = Context { os, plan: Arc::new(plan), shared: Arc::clone(&shared) };
        local().replace(Some(context.clone()));
        // A violation is in `shared`.
        let _aborted = main(context);
    });
    let Shared { mut trace, counts, violation, requests, .. } = std::mem::take(&mut *shared.lock());
    let violation = violation.or_else(|| {
        let failure = outcome.result.err()?;
        let is_panic = matches!(failure, os::Failure::Panic { .. });
        let guarantee = if is_panic { Violation::NO_PANIC } else { "progress of threads" };
        Some(BrokenGuarantee::new(guarantee, describe(&failure)).seen(outcome.elapsed, name_of(0), None))
    });
    trace.fold(outcome.digest);
    Report { simulated: outcome.elapsed, counts, requests, trace, violation }
}

/// Ends the trace with the report's violation, if it has one, and drops the simulation's [local](local()) values.
pub fn finish(mut report: Report) -> Report {
    if let Some(violation) = &report.violation {
        report.trace.record(violation.at, None, RecordKind::Violation(violation.to_string()));
    }
    report.trace.finish(names::group);
    reset();
    report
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
