//! Tests that the bank does not lose money, and that the simulator finds each bug.

use quorate_simulator::{Faults, Simulation};

use crate::{Bug, check, page_of, small, workload};

#[test]
fn correct_bank_preserves_the_total_balance() {
    let checked = check(4, None).expect("nothing is wrong with it");
    // The simulations must have caused enough faults and requests.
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
fn a_planted_bug_is_found_and_explained() {
    let failure = check(50, Some(Bug::Twice)).expect_err("it is wrong");
    assert_eq!(failure.violation.guarantee, "the workload's invariant", "{failure}");
    assert!(failure.violation.message.contains("there was 500"), "{failure}");
    for words in [r#"calls {"Cash""#, "the failing step", "before:", "no fault is needed", "QUORATE_SEED="] {
        assert!(failure.to_string().contains(words), "{words} is missing: {failure}");
    }
    let directory = failure.directory.expect("the build directory can be written");
    for name in ["plan.json", "original.json", "trace.html", "trace.txt"] {
        assert!(directory.join(name).exists(), "{name} is missing");
    }
}

/// The first line of the report of each bug. A `…` stands for what depends on the run.
const REPORTS: [(Bug, &str); 4] = [
    (Bug::Twice, "the workload's invariant is violated at … s: there is … in all, and there was 500 (on n…)"),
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
    // This clock shows nanoseconds. One that shows seconds would hardly ever tick between two replicas.
    (
        Bug::Clock,
        "determinism is violated at … s: … a clock …: the reply to the command {\"Write\":…} is … on n…, but …",
    ),
];

#[test]
fn each_planted_bug_is_found_in_the_first_seeds_without_a_fault() {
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
fn trace_page_of_a_seed_shows_commits() {
    assert!(page_of(1, None).contains("\"what\":\"committed\""));
}
