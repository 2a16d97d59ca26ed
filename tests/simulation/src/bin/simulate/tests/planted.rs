//! Tests that planted bugs are detected, and that their plans are shrunk, stored and reproducible.

mod workload;

use std::{fs, path::Path, sync::atomic::AtomicBool};

use crate::{
    attempt::Simulate,
    batch::{Batch, Limits},
    cases::Cases,
    replay::{ReplayError, replay},
    summary::Summary,
};
use quorate_simulator::{
    Violation,
    plan::{Action, Fault, Plan, Profile},
};

/// Runs a few seeds on two threads, using a workload with a planted bug. Returns the summary and the output.
fn run(simulate: Simulate, seeds: u64, store: &Path) -> (Summary, String) {
    let cases = Cases { from: 1, profiles: vec![Profile::Mixed], voters: vec![3] };
    let batch =
        Batch { cases, limits: Limits { seeds: Some(seeds), time: None }, jobs: 2, keeps_going: false };
    let mut told = Vec::new();
    let summary = batch.run(simulate, store, &AtomicBool::new(false), &mut told).unwrap();
    let told = String::from_utf8(told).unwrap();
    println!("{told}");
    (summary, told)
}

/// Returns the first subdirectory of `store` in name order, and the plan stored in it.
fn stored(store: &Path) -> (std::path::PathBuf, Plan) {
    let directories = fs::read_dir(store).unwrap().map(|directory| directory.unwrap().path());
    let directory = directories.min().unwrap();
    let plan = fs::read_to_string(directory.join("plan.json")).unwrap();
    (directory, plan.parse().unwrap())
}

#[test]
fn divergence_after_a_restart_is_found_shrunk_and_replayed() {
    let store = tempfile::tempdir().unwrap();
    let (summary, told) = run(workload::another_after_restart, 3, store.path());
    assert!(summary.violations() > 0);
    let (directory, plan) = stored(store.path());

    let original: Plan = fs::read_to_string(directory.join("original.json")).unwrap().parse().unwrap();
    assert!(original.actions.len() > 2 * plan.actions.len(), "{plan:#?}");
    assert!((1..=6).contains(&plan.actions.len()), "{:#?}", plan.actions);
    let restarts = |action: &Action| {
        use Fault::{Crash, CrashAll, CrashInWrite, FailSync, Stop};
        matches!(action, Action::Fault { fault: Crash(_) | CrashAll | CrashInWrite(_) | FailSync | Stop, .. })
            || matches!(action, Action::Admin { interrupt, .. } if !interrupt.is_zero())
    };
    assert!(plan.actions.iter().any(|planned| restarts(&planned.action)), "{:#?}", plan.actions);
    for file in ["violation.json", "trace.txt", "trace.html", "replay.txt"] {
        assert!(fs::metadata(directory.join(file)).unwrap().len() > 0, "{file}");
    }
    assert!(told.contains(&format!("cargo simulate --plan {}", directory.join("plan.json").display())));
    assert!(told.contains("--profile mixed --nodes 3"), "the command for the original");
    repeat(&directory);
}

/// Replays a stored plan with and without the bug.
fn repeat(directory: &Path) {
    let path = directory.join("plan.json");
    let trace = fs::read(directory.join("trace.txt")).unwrap();
    fs::remove_file(directory.join("trace.txt")).unwrap();

    let mut told = Vec::new();
    assert!(!replay(workload::another_after_restart, &path, false, &mut told).unwrap());
    assert!(String::from_utf8(told).unwrap().contains("VIOLATION of the same guarantee: "));
    assert!(
        fs::read(directory.join("trace.txt")).unwrap() == trace,
        "the replay must produce the same trace"
    );

    let mut told = Vec::new();
    assert!(replay(crate::simulate, &path, false, &mut told).unwrap());
    assert!(String::from_utf8(told).unwrap().contains("the violation no longer reproduces"));
}

#[test]
fn panic_is_reported_as_a_violation() {
    let store = tempfile::tempdir().unwrap();
    let (summary, told) = run(workload::panics, 3, store.path());
    let found = summary.violations();
    assert_eq!(found, 3, "{told}");
    assert!(told.contains("absence of panics is violated") && told.contains("is too much"), "{told}");
    assert!(told.contains("planted/workload.rs:"), "where it panicked: {told}");
    assert_eq!(fs::read_dir(store.path()).unwrap().count(), 1, "the others violate the same guarantee");
    assert_eq!(told.matches("run it again: cargo simulate --seeds 1 ").count() as u64, found - 1);
    let (_, plan) = stored(store.path());
    assert_eq!(plan.actions, [], "the bug needs no fault");
    assert!(plan.clients.requests < 200, "{:?}", plan.clients);
}

#[test]
fn batch_detects_nondeterministic_workload() {
    let store = tempfile::tempdir().unwrap();
    let (summary, told) = run(workload::remembers, 1, store.path());
    assert_eq!(summary.violations(), 1, "the first seed of a batch is run twice");
    assert!(told.contains(Violation::DETERMINISM), "{told}");
}

#[test]
fn invalid_plan_file_is_rejected_with_advice() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("plan.json");
    let rejection = |text: &str| {
        fs::write(&path, text).unwrap();
        let rejected = replay(crate::simulate, &path, false, &mut Vec::new());
        rejected.map_err(|error: ReplayError| error.to_string()).unwrap_err()
    };
    let plan = Profile::Mixed.draw(1, Some(3));
    let mut voterless = plan;
    voterless.voters = 0;
    assert!(rejection("{").contains("cannot parse plan"));
    assert!(rejection("{\"seed\": 1}").contains("missing field"));
    let rejected = rejection(&serde_json::to_string(&voterless).unwrap());
    assert!(rejected.contains("voters is 0, but must be between 1 and 32"), "{rejected}");

    let rejected = replay(crate::simulate, &directory.path().join("none"), false, &mut Vec::new());
    assert!(rejected.unwrap_err().to_string().contains("pass the path of a saved plan.json to --plan"));
}
