//! Runs short crash tests, and some with faulty servers, which the test must find.
#![expect(
    clippy::panic,
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test should fail at once if an assumption is wrong, and show it"
)]

use std::path::Path;

use clap::Parser as _;
use crash::{CommandLine, Report};

/// Returns the result of a test, and the command that repeats it.
fn test(flags: &str) -> (Report, String) {
    let options = CommandLine::parse_from(["crash-test"].into_iter().chain(flags.split(' ')));
    let seed = options.seed();
    let replay = options.replay(seed);
    let program = env!("CARGO_BIN_EXE_crash-test").into();
    let report = crash::run(&options, seed, program, |line| println!("{line}"));
    (report.unwrap_or_else(|error| panic!("{error}\n  run it again: {replay}")), replay)
}

#[test]
fn three_rounds_lose_nothing() {
    loses_nothing("--rounds 3");
}

#[test]
fn two_rounds_lose_nothing_in_any_group() {
    loses_nothing("--rounds 2 --groups 6");
}

/// The round destroys the cluster, and a new one continues with a backup or with the data of the survivors.
#[test]
fn disaster_recovery_loses_nothing_that_can_be_saved() {
    loses_nothing("--rounds 1 --groups 2 --disaster-recovery");
}

fn loses_nothing(flags: &str) {
    let (report, replay) = test(flags);
    let Report { violations, kept, .. } = &report;
    assert!(
        violations.is_empty(),
        "{}\n  data and logs: {}\n  run it again: {replay}",
        violations.join("\n"),
        kept.as_deref().unwrap_or(Path::new("not kept")).display()
    );
    // So few rounds may happen to kill no server. The tests with faulty servers show that servers are killed.
    assert!(report.acknowledged > 0, "{report}\n  run it again: {replay}");
}

/// Kills all servers twice in the first round. Lost writes are soon found, because clients write between the kills, and
/// servers that start again with older data have lost some after the second kill.
const SEED: u64 = 1464;

/// Tests that a planted fault is found. The crash test keeps the files of a violation. Here, they are not needed.
fn finds(fault: &str) {
    let (report, replay) = test(&format!("--rounds 30 --broken {fault} --seed {SEED}"));
    if let Some(directory) = &report.kept {
        std::fs::remove_dir_all(directory).unwrap();
    }
    assert!(!report.violations.is_empty(), "{fault} is not found: {report}\n  run it again: {replay}");
}

#[test]
fn servers_that_acknowledge_what_is_not_durable_are_found() {
    finds("lying-disk");
}

#[test]
fn servers_that_come_back_with_older_data_are_found() {
    finds("old-copy");
}
