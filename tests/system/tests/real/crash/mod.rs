//! Runs short crash tests, and some with faulty servers, which the test must find.

mod corruption;

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    process,
};

use clap::Parser as _;
use crash::{
    CommandLine, Report,
    registers::{Command, Registers},
    servers::Servers,
};
use quorate::Client;
use rustix::fs::OFlags;

use crate::support::{REAL_TIMEOUT, assert_contains};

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
fn servers_that_acknowledge_what_is_not_durable_are_found() {
    finds("lying-disk");
}

#[test]
fn servers_that_come_back_with_older_data_are_found() {
    finds("old-copy");
}

/// Creates a named pipe, and fills it. It stays full while the result exists.
fn full_pipe(path: &Path) -> File {
    assert!(process::Command::new("mkfifo").arg(path).status().unwrap().success());
    let nonblocking = OFlags::NONBLOCK.bits().cast_signed();
    let mut pipe = File::options().read(true).write(true).custom_flags(nonblocking).open(path).unwrap();
    while pipe.write(&[b'\n'; 4_096]).is_ok() {}
    pipe
}

#[test]
fn servers_whose_stderr_is_full_or_closed_survive_panics_and_elect_a_leader() {
    let directory = tempfile::tempdir().unwrap();
    let program = env!("CARGO_BIN_EXE_crash-test").into();
    let mut servers = Servers::new(program, directory.path().to_owned(), 3, Vec::new()).unwrap();
    let [_full, closed] = [2, 3].map(|id| full_pipe(&servers.log(id)));
    (1..=3).for_each(|id| servers.start(id).unwrap());
    drop(closed);
    let client = Client::<Registers>::builder(servers.member_addresses()).timeout(REAL_TIMEOUT).build();
    assert_eq!(client.call(Command::Swap { register: 1, value: 7 }), Ok(0));
    let transfer = format!("transfer {}", servers.address(1));
    assert!((0..10).any(|_| servers.ask(1, &transfer, REAL_TIMEOUT).is_some_and(|answer| answer == "done")));
    for id in 1..=3 {
        assert_eq!(servers.ask(id, "panic on purpose", REAL_TIMEOUT).as_deref(), Some("done"), "n{id}");
    }
    servers.kill(1);
    assert_eq!(client.call(Command::Swap { register: 1, value: 8 }), Ok(7));
    // Only n1 has a working stderr.
    assert_contains(&fs::read_to_string(servers.log(1)).unwrap(), "on purpose");
}
