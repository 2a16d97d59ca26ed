//! Tests that every profile runs without violations and that each seed is deterministic.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use crate::{
    attempt::{Times, attempt},
    cases::Case,
    coverage::expected,
    simulate,
    summary::{SEEDS_ENOUGH, Summary},
};
use quorate_simulator::{Report, plan::Profile};

use super::{number_of_seeds, replay};

/// Seeds per profile. `.ci/run` runs many more through `cargo simulate`.
const SEEDS: u64 = 1;

/// With at least this many seeds, the test also checks each profile's expected coverage.
const THOROUGH_SEEDS: u64 = 10;

fn attempt_one(case: Case, has_failed: &AtomicBool) -> Report {
    let plan = case.plan();
    // The first seed is run twice, and both runs must be identical.
    let times = if case.seed == 1 { Times::Twice } else { Times::Once };
    let report = attempt(simulate, &plan, times, false);
    if let Some(violation) = &report.violation {
        has_failed.store(true, Ordering::Relaxed);
        panic!("{case}: {violation}\n  run it again: {}", replay(&plan));
    }
    report
}

/// Runs a profile's seeds, stopping once any profile fails. With at least `THOROUGH_SEEDS` seeds, runs extra
/// seeds until coverage is complete or `SEEDS_ENOUGH` seeds have run.
fn attempt_all(profile: Profile, summary: &Mutex<Summary>, has_failed: &AtomicBool) {
    let (seeds, mut missing) = (number_of_seeds(SEEDS), expected(profile));
    for seed in (1..).take_while(|_| !has_failed.load(Ordering::Relaxed)) {
        if seed > seeds && (seeds < THOROUGH_SEEDS || missing.is_empty() || seed > SEEDS_ENOUGH) {
            break;
        }
        let case = Case { seed, profile, voters: None };
        let report = attempt_one(case, has_failed);
        missing.retain(|count| report.counts.of(*count) == 0);
        summary.lock().expect("it is only locked to add a report").add(case, &report);
    }
}

#[test]
fn no_guarantee_is_violated() {
    let (summary, has_failed) = (Mutex::new(Summary::new()), AtomicBool::new(false));
    // Each simulation uses one core.
    thread::scope(|scope| {
        for profile in Profile::ALL {
            scope.spawn(|| attempt_all(*profile, &summary, &has_failed));
        }
    });
    let summary = summary.into_inner().expect("it is only locked to add a report");
    println!("{}\n{summary}", summary.table());
    assert_eq!(summary.not_exercised(), Vec::<String>::new());
}

#[test]
fn recording_a_trace_does_not_change_the_run() {
    let mut plan = Profile::Mixed.draw(7, None);
    plan.fault_phase = Duration::from_secs(4);
    plan.actions.retain(|planned| planned.at < plan.fault_phase);
    let [kept, not] = [true, false].map(|keeps_records| simulate(plan.clone(), keeps_records));
    assert_eq!((kept.trace.hash(), kept.counts), (not.trace.hash(), not.counts));
    assert!(!kept.trace.records().is_empty() && not.trace.records().is_empty());
}
