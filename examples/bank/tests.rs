//! Tests that the bank does not lose money, and that the simulator finds each bug.

use quorate_simulator::{Faults, Simulation};

use crate::{Bug, check, page_of, small, workload};

#[test]
fn correct_bank_preserves_the_total_balance() {
    let checked = check(4, None).expect("the correct bank should pass");
    // Make sure that the simulations exercised enough faults and requests.
    assert!(checked.counts.faults() > 5 && checked.requests > 300, "{checked}");
}

#[test]
fn total_balance_is_preserved_with_restores_and_extreme_arguments() {
    Simulation::check(
        1..=2,
        |simulation| small(simulation).restores().extreme_arguments(),
        || workload(None),
    );
}

#[test]
fn injected_bug_is_found_and_reported() {
    let failure = check(50, Some(Bug::Twice)).expect_err("the bug should be detected");
    assert_eq!(failure.violation.guarantee, "the workload's invariant", "{failure}");
    assert!(failure.violation.message.contains("expected 500"), "{failure}");
    for words in [r#"calls {"Cash""#, "the failing step", "before:", "no fault is needed", "QUORATE_SEED="] {
        assert!(failure.to_string().contains(words), "{words} is missing: {failure}");
    }
    let directory = failure.directory.expect("the build directory should be writable");
    for name in ["plan.json", "original.json", "trace.html", "trace.txt"] {
        assert!(directory.join(name).exists(), "{name} is missing");
    }
}

/// The expected first line of each bug's report. `…` matches text that varies between runs.
const REPORTS: [(Bug, &str); 4] = [
    (Bug::Twice, "the workload's invariant is violated at … s: total is …, expected 500 (on n…)"),
    (
        Bug::Snapshot,
        "completeness of snapshots is violated at … s: something is missing from snapshots, such as a field with \
         `#[serde(skip)]`: after the command {\"Cash\":…}, `state.bank.accounts[…]` is … on n…, but … after a restore \
         from a snapshot",
    ),
    (
        Bug::Order,
        "determinism is violated at … s: results must depend only on the state and the command, and not on the order \
         of a `HashMap`, a clock or random numbers: the reply to the query \"Oldest\" is … on n…, but … in an equal state",
    ),
    // This bug reads the clock in nanoseconds. With whole seconds, two replicas would rarely see different
    // values.
    (
        Bug::Clock,
        "determinism is violated at … s: … a clock …: the reply to the command {\"Write\":…} is … on n…, but …",
    ),
];

#[test]
fn injected_bugs_are_found_without_faults() {
    for (bug, expected) in REPORTS {
        let no_faults = |simulation| small(simulation).faults(Faults::none());
        let (_, violation) =
            Simulation::first_violation(1..=2, no_faults, || workload(Some(bug))).expect(expected);
        let line = violation.to_string();
        let rest = expected.split('…').try_fold(line.as_str(), |rest, part| Some(rest.split_once(part)?.1));
        assert!(rest.is_some(), "{bug:?}: {line}");
    }
}

#[test]
fn html_trace_shows_commits() {
    assert!(page_of(1, None).contains("\"what\":\"committed\""));
}
