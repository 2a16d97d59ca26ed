//! Tests that the bank does not lose money, and that the simulator finds each bug.

use quorate_simulator::Simulation;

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
    let failure = check(50, Some(Bug::Retry)).expect_err("it is wrong");
    assert_eq!(failure.violation.guarantee, "the workload's invariant", "{failure}");
    assert!(failure.violation.message.contains("there was 500"), "{failure}");
    // The simulator must have reduced the plan to a few actions.
    assert!(failure.plan.actions.len() <= 5, "{failure}");
    assert!(failure.to_string().contains("QUORATE_SEED="), "{failure}");
    let directory = failure.directory.expect("the build directory can be written");
    for name in ["plan.json", "original.json", "trace.html", "trace.txt"] {
        assert!(directory.join(name).exists(), "{name} is missing");
    }
}

#[test]
fn planted_snapshot_bug_is_found() {
    let bank = || workload(Some(Bug::Snapshot));
    let (_, violation) = Simulation::first_violation(1..=50, small, bank).expect("it is wrong");
    assert!(violation.message.contains("there was 500"), "{violation}");
}

#[test]
fn trace_page_of_a_seed_shows_commits() {
    assert!(page_of(1, None).contains("\"what\":\"committed\""));
}
