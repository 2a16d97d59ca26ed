//! Runs one plan with a user's workloads, from the first server's start to the last check.

use std::{rc::Rc, sync::Arc, time::Duration};

use quorate::server::ServerError;

use crate::{
    Random,
    checks::{digests::check_digests, repairs::check_repairs_last, workloads::check_workloads},
    clients::{
        hostile,
        machines::Roster,
        probes::ProbeKind,
        tasks::{self, Tasks},
    },
    cluster::ServerCluster,
    context::{self, Context, Step, local, name_of},
    os,
    plan::{ClientProgram, Plan},
    scenarios,
    servers::{
        api::{self, AnyServer, ServerOptions},
        logger::logger,
        program::{Application, Program},
    },
    trace::{Report, Story, Trace},
    typed::{AnyTypedWorkload, Typed},
    violation::Violation,
    workload::{
        self,
        contract::{self, ContractCheck, script::Scripts},
        mirror, releases,
        steps::Steps,
    },
};

/// How long running tasks may continue after the faults have ended. A task may run forever, so a timeout is not a
/// violation.
const LAST_TASKS_TIME: Duration = Duration::from_secs(10);

/// Executes a plan.
pub(crate) fn run(mut plan: Plan, workload: Typed, keeps_records: bool, contract: ContractCheck) -> Report {
    let workloads = workload.for_groups(plan.groups.len());
    workload::adapt(&mut plan, &workloads);
    let mut trace = Trace::new(keeps_records);
    if keeps_records {
        trace.story = Some(Story::default());
    }
    mirror::reset();
    let mut report = context::run(plan, trace, describe_failure, |context| {
        workload::install(workloads.clone());
        run_cluster(context)
    });
    mirror::reset();
    if let Some(violation) = check_databases(&workloads, contract, &mut report) {
        // This is the cause of any other violation, and the cluster's story does not explain it.
        report.violation = None;
        return Report { violation: Some(violation), ..context::finish(report) };
    }
    if let Some(violation) = &report.violation
        && let Some(story) = &mut report.trace.story
    {
        story.end(violation.at, local::<Steps>().take().explain(violation));
    }
    context::finish(report)
}

/// The simulation's main thread.
fn run_cluster(context: Context) -> Step {
    let roster = Roster {
        programs: vec![ClientProgram::default(); tasks::client_count(&context.plan)],
        spawn: |context, machine, _| {
            hostile::spawn(context, machine);
            tasks::spawn_clients(context, machine);
        },
    };
    let mut cluster = ServerCluster::new(context, Arc::new(UserApplication), roster);
    cluster.start();
    // Wait for the bootstrap first. Faults that only delay it would not test the user's state machine.
    cluster.expect(ServerCluster::why_unsettled)?;
    local::<Tasks>().borrow_mut().may_begin = true;
    cluster.run_actions(scenarios::execute)?;
    liveness_phase(&mut cluster)
}

/// Ends all faults, and runs the final checks.
fn liveness_phase(cluster: &mut ServerCluster) -> Step {
    cluster.context.note("the liveness phase begins");
    cluster.heal()?;
    check_repairs_last(cluster)?;
    local::<Tasks>().borrow_mut().may_begin = false;
    cluster.run_until(LAST_TASKS_TIME, |cluster| tasks::are_finished(&cluster.context))?;
    cluster.context.lock().is_idle = true;
    if releases::has_earlier() {
        // Finish the upgrade first: the next probe compares replica states, which requires the new version.
        cluster.converge()?;
    }
    cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    cluster.converge()?;
    check_digests(cluster)?;
    check_workloads(cluster)
}

/// Returns the first rule of the contract that a user's database has broken, if there is one.
fn check_databases(
    workloads: &[Rc<dyn AnyTypedWorkload>],
    when: ContractCheck,
    report: &mut Report,
) -> Option<Violation> {
    if let Err(broken) = contract::check_blocked_calls() {
        return Some(broken.seen(report.simulated, name_of(0), None));
    }
    if when == ContractCheck::Never || (when == ContractCheck::OnViolation && report.violation.is_none()) {
        return None;
    }
    local::<Scripts>().take().by_group.iter().find_map(|(group, script)| {
        let broken = contract::check(&*workloads[*group], script, &mut report.counts).err()?;
        Some(broken.seen(report.simulated, name_of(*group), None))
    })
}

fn describe_failure(failure: &os::Failure) -> String {
    let os::Failure::Panic { thread, message } = failure else { return failure.to_string() };
    // Thread names mean nothing to users, so report the process, which is named after the server or client.
    let process = thread.split('/').nth(1).unwrap_or(thread);
    format!("{process} has panicked: {message}")
}

/// Servers that run the user's state machines and leader-only code.
struct UserApplication;

impl Application for UserApplication {
    fn start_spread(&self) -> Duration {
        Duration::from_millis(10)
    }

    fn starts_with_latest(&self, plan: &Plan, _random: &mut Random) -> bool {
        releases::starts_with_latest(plan)
    }

    fn joins_with_latest(&self, _random: &mut Random) -> bool {
        true
    }

    /// A user's database has real files.
    fn has_movable_data(&self) -> bool {
        false
    }

    fn start_server(
        &self,
        context: &Context,
        place: (usize, &str),
        options: &ServerOptions,
    ) -> Result<Box<dyn AnyServer>, ServerError> {
        let start = if context.is_on_disk() { api::start_on_disk } else { api::start_in_memory };
        start(context, place, options, logger(context))
    }

    fn spawn_leader_code(&self, program: &Arc<Program>, group: usize) {
        tasks::spawn_leader_worker(&program.context, program.host, group, Arc::clone(program));
    }
}
