//! Runs short crash tests, including some with injected bugs that must be detected.

mod corruption;
#[cfg(unix)]
mod stderr;

use std::{env, fs, path::Path};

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

/// Returns whether to run longer tests, as `.ci/run` does.
fn is_ci() -> bool {
    env::var_os("CI").is_some()
}

#[test]
fn kills_lose_nothing() {
    loses_nothing(if is_ci() { "--rounds 10" } else { "--rounds 3" });
}

#[test]
fn kills_lose_nothing_in_any_group() {
    loses_nothing(if is_ci() { "--rounds 5 --groups 20" } else { "--rounds 2 --groups 6" });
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
    assert!(report.kills > 0 && report.acknowledged > 0, "{report}\n  run it again: {replay}");
}

/// Tests that a planted fault is found. The crash test keeps the files of a violation. Here, they are not needed.
fn finds(fault: &str) {
    let (report, replay) = test(&format!("--rounds 30 --broken {fault}"));
    if let Some(directory) = &report.kept {
        fs::remove_dir_all(directory).unwrap();
    }
    assert!(!report.violations.is_empty(), "{fault} is not found: {report}\n  run it again: {replay}");
}

#[test]
fn lying_disk_is_detected() {
    finds("lying-disk");
}

#[test]
fn stale_data_directory_is_detected() {
    finds("old-copy");
}
