//! Tests shrinking with synthetic violations that depend on specific parts of the plan.

use std::time::Duration;

use super::*;
use crate::plan::{Action, Fault, NetworkConditions, Planned, PowerLoss, Profile, Target};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a plan with crashes of nodes 1 to 5 in turn, one every 333 milliseconds. Every seventh action is a
/// pause instead.
fn plan(actions: u64) -> Plan {
    let mut plan = Profile::Mixed.draw(1, Some(5));
    plan.spares = 2;
    plan.clients.count = 4;
    plan.clients.requests = 1000;
    plan.clients.lost = 10;
    plan.nodes.max_message_bytes = 4096;
    plan.nodes.catch_up_log_bytes = 10;
    plan.network = NetworkConditions { lost: 10, doubled: 10, ..NetworkConditions::fair() };
    plan.fault_phase = SECOND * 3600;
    let action = |number| match (Target::Machine(1 + number % 5), number % 7) {
        (target, 6) => Fault::Pause.on(target, SECOND),
        (target, _) => Fault::Crash(PowerLoss::Whole).on(target, Duration::from_micros(1_234_567)),
    };
    let planned = |number| Planned::new(Duration::from_millis(333 * number), action(number));
    plan.actions = (1..=actions).map(planned).collect();
    plan
}

fn broken(guarantee: &'static str, at: Duration) -> FailedRun {
    let violation = Violation { guarantee, message: String::new(), at, group: "main".to_owned(), node: None };
    FailedRun { violation, activity: ClientActivity::default() }
}

/// Shrinks a plan that fails whenever `breaks` returns true.
fn shrink_while(plan: &Plan, runs: u64, mut breaks: impl FnMut(&Plan) -> bool) -> Shrunk {
    assert!(breaks(plan), "the original plan must fail");
    let failed = broken("artificial", SECOND * 3000);
    shrink(plan.clone(), failed.clone(), runs, |plan| if breaks(plan) { Some(failed.clone()) } else { None })
}

fn is_crash_of(planned: &Planned, node: u64) -> bool {
    matches!(planned.action, Action::Fault { target: Target::Machine(id), fault: Fault::Crash(_), .. } if id == node)
}

#[test]
fn plan_shrinks_to_the_two_actions_that_cause_the_failure() {
    let plan = plan(400);
    let [one, other] = [&plan.actions[150].action, &plan.actions[302].action];
    assert_ne!(one, other);
    let has = |plan: &Plan, action: &Action| plan.actions.iter().any(|planned| planned.action == *action);
    let shrunk = shrink_while(&plan, 10_000, |plan| has(plan, one) && has(plan, other));
    let mut left: Vec<_> = shrunk.plan.actions.iter().map(|planned| &planned.action).collect();
    left.sort_by_key(|action| *action == other);
    assert_eq!(left, [one, other]);
    assert!(shrunk.runs < 200, "{} runs", shrunk.runs);
}

#[test]
fn irrelevant_actions_and_settings_are_removed() {
    let shrunk = shrink_while(&plan(50), 10_000, |_| true).plan;
    assert_eq!(shrunk.actions, []);
    assert_eq!((shrunk.voters, shrunk.spares), (1, 0));
    assert_eq!((shrunk.clients.count, shrunk.clients.requests, shrunk.clients.lost), (0, 0, 0));
    assert_eq!(shrunk.fault_phase, Duration::ZERO);
    assert_eq!(shrunk.network, NetworkConditions::fair());
    assert!(shrunk.nodes.max_message_bytes > plan(0).nodes.max_message_bytes, "the default is restored");
}

#[test]
fn relevant_actions_and_settings_are_kept_and_minimized() {
    let breaks = |plan: &Plan| {
        let crashes = plan.actions.iter().filter(|planned| is_crash_of(planned, 3)).count();
        crashes >= 3
            && plan.voters >= 4
            && plan.clients.requests >= 77
            && plan.fault_phase >= SECOND * 10
            && plan.network.lost > 0
            && plan.nodes.catch_up_log_bytes == 10
    };
    let shrunk = shrink_while(&plan(400), 10_000, breaks).plan;
    assert_eq!(shrunk.actions.len(), 3);
    assert_eq!((shrunk.voters, shrunk.clients.requests, shrunk.fault_phase), (4, 77, SECOND * 10));
    assert_eq!(
        (shrunk.network.lost, shrunk.network.doubled, shrunk.nodes.catch_up_log_bytes),
        (plan(0).network.lost, 0, 10)
    );
}

#[test]
fn durations_are_rounded() {
    let shrunk = shrink_while(&plan(20), 10_000, |plan| {
        let Some(Planned { at, action: Action::Fault { fault: Fault::Crash(_), lasts: down, .. }, .. }) =
            plan.actions.first()
        else {
            return false;
        };
        *at >= Duration::from_micros(250_700) && *down >= Duration::from_millis(1_050)
    });
    let Planned { at, action, .. } = &shrunk.plan.actions[0];
    let Action::Fault { fault: Fault::Crash(power), lasts: down, .. } = action else { panic!("{action:?}") };
    assert_eq!((*at, *down), (Duration::from_millis(251), Duration::from_millis(1_200)));
    assert_eq!(*power, PowerLoss::None);
}

#[test]
fn fault_phase_is_truncated_at_violation() {
    let at = Duration::from_millis(10_500);
    let mut plans = Vec::new();
    shrink(plan(400), broken("artificial", at), 2, |plan| {
        plans.push(plan.clone());
        plan.actions.first().map(|_| broken("artificial", at))
    });
    assert_eq!(plans[0].actions, [], "a plan without faults is tried first");
    assert_eq!(plans[1].fault_phase, Duration::from_millis(10_501));
    assert!(plans[1].actions.last().is_some_and(|planned| planned.at <= at), "nothing happens later");
}

#[test]
fn shrinking_rejects_a_plan_that_violates_a_different_guarantee() {
    let plan = plan(40);
    let shrunk = shrink(plan.clone(), broken("one", SECOND), 1000, |_| Some(broken("other", SECOND)));
    assert_eq!(shrunk.plan, plan);
    assert_eq!(shrunk.violation.guarantee, "one");
}

#[test]
fn simpler_plan_is_rejected_if_its_listed_tasks_send_more_requests() {
    let mut plan = plan(0);
    plan.clients.tasks = Some(Vec::new());
    let run = |plan: &Plan| {
        let mut failed = broken("artificial", SECOND);
        failed.activity.requests = if plan.voters < 3 { 300 } else { 3 };
        failed
    };
    let shrunk = shrink(plan.clone(), run(&plan), 1000, |plan| Some(run(plan)));
    assert_eq!(shrunk.plan.voters, 3);
}

#[test]
fn larger_budget_never_gives_a_larger_plan() {
    let breaks = |plan: &Plan| plan.actions.iter().filter(|planned| is_crash_of(planned, 2)).count() >= 4;
    let mut left = usize::MAX;
    for runs in 0..150 {
        let shrunk = shrink_while(&plan(60), runs, breaks);
        assert!(shrunk.runs <= runs && breaks(&shrunk.plan));
        assert!(shrunk.plan.actions.len() <= left, "{} actions after {runs} runs", shrunk.plan.actions.len());
        left = shrunk.plan.actions.len();
    }
    assert_eq!(left, 4);
}

#[test]
fn shrinking_is_deterministic() {
    let steps = || {
        let mut steps = Vec::new();
        let breaks = |plan: &Plan| {
            steps.push(plan.clone());
            plan.actions.len() % 3 == 1 && plan.clients.requests > 500
        };
        shrink_while(&plan(61), 1000, breaks);
        steps
    };
    assert_eq!(steps(), steps());
}
