//! Computes a run's verdict from the workload's checker and the checks common to all workloads.

use crate::{
    cluster::node_names::Names,
    history::{Findings, Problem},
    options::Availability,
    report::{
        error_counts::CommonestError,
        statistics::{Statistics, ratio},
    },
    run::Finished,
    workload::adapter::WorkloadAdapter,
};

/// Checks a run. It is valid if there are no problems.
pub(crate) fn judge(
    finished: &Finished,
    adapter: &mut dyn WorkloadAdapter,
    names: &Names,
    availability: Option<Availability>,
) -> Findings {
    if let Some(violation) = &finished.violation {
        let (summary, explanation) = violation.split_once('\n').unwrap_or((violation, ""));
        let (summary, explanation) = (summary.to_owned(), explanation.to_owned());
        let problem = Problem { summary, explanation, operations: Vec::new() };
        return Findings { problems: vec![problem], remarks: Vec::new() };
    }
    let mut findings = adapter.judge(names);
    let demands = [
        check_responsiveness(finished).or_else(|| check_kinds(finished)),
        availability.and_then(|expected| check_availability(finished, expected)),
    ];
    let problems = demands.into_iter().flatten().map(|summary| Problem { summary, ..Problem::default() });
    // The verdict shows the first problem. If nothing succeeded, the checker's problems only follow from that.
    let place = if finished.statistics.last_success.is_none() { 0 } else { findings.problems.len() };
    findings.problems.splice(place..place, problems);
    findings
}

/// Checks that some operations succeeded, including after the last fault, so that an unresponsive system
/// cannot pass.
fn check_responsiveness(finished: &Finished) -> Option<String> {
    let statistics = &finished.statistics;
    if statistics.last_success.is_none() && finished.is_service_due {
        Some(with_error("no operation succeeded", statistics.errors.commonest()))
    } else if finished.is_recovery_due && statistics.last_success < statistics.last_heal {
        let error = statistics.errors_after_heal.commonest();
        Some(with_error("no operation succeeded after the last fault healed", error))
    } else {
        None
    }
}

/// Checks that each request type succeeded at least once, as Jepsen's `stats` checker does. Otherwise a node
/// could pass by rejecting every request that might expose a bug.
fn check_kinds(finished: &Finished) -> Option<String> {
    let Statistics { kinds, errors, .. } = &finished.statistics;
    let never = kinds.iter().filter(|(_, counts)| counts.ok == 0);
    let never: Vec<_> =
        never.map(|(kind, counts)| format!("none of {} {kind} requests", counts.all())).collect();
    if never.is_empty() {
        return None;
    }
    let error = errors.commonest_of(|kind| kinds[kind].ok == 0);
    Some(with_error(&format!("{} succeeded", never.join(" and ")), error))
}

fn check_availability(finished: &Finished, expected: Availability) -> Option<String> {
    let total = finished.statistics.total;
    let is_enough = match expected {
        Availability::Total => total.ok == total.all(),
        Availability::AtLeast(part) => total.all() == 0 || ratio(total.ok, total.all()) >= part,
    };
    if is_enough {
        return None;
    }
    let ok = total.ok;
    let all = total.all();
    let summary =
        format!("{ok} of {all} operations succeeded, fewer than --availability {expected} requires");
    Some(with_error(&summary, finished.statistics.errors.commonest()))
}

/// Appends the likely cause of a lack of successful operations, unless no node replied with an error.
fn with_error(summary: &str, error: Option<CommonestError>) -> String {
    match error {
        Some(error) => format!("{summary}; {error}"),
        None => summary.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand_pcg::Pcg64Mcg;

    use crate::history::Outcome;
    use crate::workload::adapter::Typed;
    use crate::workload::lin_kv::LinKv;

    use super::*;

    fn problem(finished: &Finished, availability: Option<Availability>) -> Option<String> {
        let mut adapter = Typed::new(LinKv::new(1, 1, Pcg64Mcg::seed_from_u64(1)), 1);
        let findings = judge(finished, &mut adapter, &Names::numbered(1), availability);
        findings.problems.into_iter().next().map(|problem| problem.summary)
    }

    fn run(outcomes: &[(u64, Outcome<()>)], last_heal: Option<u64>) -> Finished {
        let mut finished = Finished { is_recovery_due: true, is_service_due: true, ..Finished::default() };
        outcomes.iter().for_each(|(end, outcome)| finished.statistics.count("read", 0, *end, outcome));
        finished.statistics.last_heal = last_heal;
        finished
    }

    const OK: Outcome<()> = Outcome::Ok(());
    const FAILED: Outcome<()> = Outcome::Failed(11);

    #[test]
    fn run_without_successes_is_invalid() {
        assert_eq!(problem(&run(&[], None), None).as_deref(), Some("no operation succeeded"));
        assert_eq!(problem(&run(&[(1, FAILED)], None), None).as_deref(), Some("no operation succeeded"));
        assert_eq!(problem(&run(&[(1, OK)], None), None), None);
    }

    #[test]
    fn each_kind_of_request_must_succeed_once() {
        let mut finished = run(&[(1, FAILED)], None);
        for (kind, outcome) in [("write", OK), ("cas", FAILED), ("cas", Outcome::Failed(22))] {
            finished.statistics.count(kind, 0, 2, &outcome);
        }
        let expected = "none of 2 cas requests and none of 1 read requests succeeded";
        assert_eq!(problem(&finished, None).as_deref(), Some(expected));
        ["read", "cas"].into_iter().for_each(|kind| finished.statistics.count(kind, 0, 3, &OK));
        assert_eq!(problem(&finished, None), None);
    }

    #[test]
    fn run_is_invalid_if_recovery_is_overdue() {
        let late = run(&[(2, OK)], Some(9));
        assert!(problem(&late, None).is_some_and(|problem| problem.contains("after the last fault")));
        assert_eq!(problem(&Finished { is_recovery_due: false, ..late }, None), None);
        assert_eq!(problem(&run(&[(2, OK)], Some(1)), None), None);
    }

    #[test]
    fn each_problem_quotes_an_error_of_the_operations_that_it_concerns() {
        let fail = |finished: &mut Finished, kind, text, count| {
            for _ in 0..count {
                finished.statistics.count(kind, 0, 1, &FAILED);
                finished.statistics.count_error(kind, 11, text);
            }
        };
        let mut finished = run(&[(1, OK)], None);
        fail(&mut finished, "read", "partitioned", 5);
        let unavailable = problem(&finished, Some(Availability::Total)).unwrap();
        assert!(unavailable.ends_with(r#"11 (5 replies): "partitioned""#), "{unavailable}");

        fail(&mut finished, "cas", "not implemented", 2);
        let expected =
            r#"none of 2 cas requests succeeded; the commonest error was 11 (2 replies): "not implemented""#;
        assert_eq!(problem(&finished, None).as_deref(), Some(expected));

        finished.statistics.healed(9);
        fail(&mut finished, "read", "no leader", 1);
        let stuck = problem(&finished, None).unwrap();
        assert!(stuck.ends_with(r#"healed; the commonest error was 11 (1 reply): "no leader""#), "{stuck}");
    }

    #[test]
    fn protocol_violation_overrides_history_check() {
        let finished = Finished { violation: Some("n0 ended\nwhy".to_owned()), ..Finished::default() };
        assert_eq!(problem(&finished, None).as_deref(), Some("n0 ended"));
    }

    #[test]
    fn availability_below_the_required_level_is_reported() {
        let half = run(&[(1, OK), (2, FAILED)], None);
        assert_eq!(problem(&half, Some(Availability::AtLeast(0.5))), None);
        assert_eq!(problem(&Finished::default(), Some(Availability::AtLeast(0.5))), None, "with --rate 0");
        for expected in [Availability::Total, Availability::AtLeast(0.51)] {
            let problem = problem(&half, Some(expected));
            assert!(problem.is_some_and(|problem| problem.starts_with("1 of 2 operations succeeded")));
        }
    }
}
