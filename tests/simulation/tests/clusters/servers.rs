//! Tests that there are no violations with seeds of the profiles for whole servers, and that the same seed always gives
//! the same result. `QUORATE_CASE=clients:7` runs only that seed of that profile.

use std::{
    env,
    io::{self, Write as _},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate_simulator::{
    Report,
    plan::{Action, GroupSettings, LeaderLoss, Planned, Profile, ServerAction, Via},
};
use simulations::{
    attempt::{Times, attempt},
    cases::Case,
    simulate,
    summary::{SEEDS_ENOUGH, Summary},
};

use super::{number_of_seeds, replay};

/// The number of seeds of each profile. A seed takes some seconds, because the library is not optimized in tests.
const SEEDS: u64 = 1;

/// With at least this number of seeds, the test also checks that each profile exercises what it is for.
const THOROUGH_SEEDS: u64 = 10;

fn attempt_one(case: Case, has_failed: &AtomicBool) -> Report {
    let plan = case.plan();
    // The first seed is run twice, and both runs must be identical.
    let times = if case.seed == 1 { Times::Twice } else { Times::Once };
    let report = attempt(simulate, &plan, times, false);
    if let Some(violation) = &report.violation {
        has_failed.store(true, Ordering::Relaxed);
        // Unlike `eprintln!`, this is shown at once. `cargo mutants-check` records it.
        let _ = writeln!(io::stderr(), "to run only this: QUORATE_CASE={}:{}", case.profile, case.seed);
        panic!("{case}: {violation}\n  run it again: {}", replay(&plan));
    }
    report
}

/// Runs the seeds of a profile, until a seed of any profile has failed. A thorough run takes further seeds while the
/// profile has not exercised everything, until the summary reports that.
fn attempt_all(profile: Profile, summary: &Mutex<Summary>, has_failed: &AtomicBool) {
    let (seeds, mut missing) = (number_of_seeds(SEEDS), profile.expected());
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
fn servers_keep_their_promises() {
    let (summary, has_failed) = (Mutex::new(Summary::new()), AtomicBool::new(false));
    if let Ok(case) = env::var("QUORATE_CASE") {
        let (profile, seed) = case.split_once(':').expect("QUORATE_CASE is `profile:seed`");
        let case = Case { seed: seed.parse().unwrap(), profile: profile.parse().unwrap(), voters: None };
        attempt_one(case, &has_failed);
        return;
    }
    // Each simulation uses one core.
    thread::scope(|scope| {
        for profile in Profile::SERVERS {
            scope.spawn(|| attempt_all(*profile, &summary, &has_failed));
        }
    });
    let summary = summary.into_inner().expect("it is only locked to add a report");
    println!("{}\n{summary}", summary.table());
    assert_eq!(summary.not_exercised(), Vec::<String>::new());
}

/// The group's first server is gone, and the new one starts its replica only after a slow snapshot of the main group. It
/// needs that snapshot because the leader was restarted.
#[test]
#[ignore = "slow without optimization: `cargo test-simulations` runs it"]
fn an_idle_group_reaches_a_learner_that_starts_late() {
    let mut plan = Profile::Clients.draw(1, Some(1));
    (plan.machines.durable, plan.nodes.compact_after_bytes, plan.nodes.keep_entries) = (u64::MAX, 2_000, 0);
    plan.groups =
        vec![GroupSettings { voters: Vec::new(), clients: 0, keeps_guard: false, is_needed: false }];
    let restart = ServerAction::Quiet { lasts: Duration::ZERO, then: LeaderLoss::PowerFailure };
    let actions = [ServerAction::Migrate { via: Via::Admin }, restart, ServerAction::LargeCommand];
    plan.actions = actions.map(|action| Planned::new(plan.fault_phase, Action::Server(action))).into();
    assert_eq!(attempt(simulate, &plan, Times::Once, false).violation, None);
}
