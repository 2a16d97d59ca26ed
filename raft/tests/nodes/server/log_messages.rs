//! What operators read in the log of a server.

use std::sync::Mutex;

use quorate::logging::Level;

use super::*;
use crate::log::Log;

/// What only the log of a busy machine has: servers wait for each other, miss heartbeats, and elect more than once.
const OF_BUSY_MACHINES: [&str; 10] = [
    "there is no leader",
    "still waiting",
    "cannot talk to",
    "cannot connect to",
    "again, after ",
    "does not answer",
    "silent member",
    "kept the node busy",
    "no quorum was heard",
    "without a leader",
];

/// The lines up to the one that says that the server is ready, without those that only a busy machine adds.
fn beginning(log: &Log) -> Vec<(Level, String)> {
    wait_until("the server is ready", || log.count("ready for commands") > 0);
    let mut lines = log.lines();
    lines.truncate(1 + lines.iter().position(|(_, line)| line.contains("ready for commands")).unwrap());
    lines.retain(|(_, line)| !OF_BUSY_MACHINES.iter().any(|words| line.contains(words)));
    let is_election = |line: &str| line.contains("lead term") || line.contains("leads term");
    lines.dedup_by(|(_, later), (_, line)| is_election(later) && is_election(line));
    lines
}

/// Checks that there is a line at level info for each of these beginnings, and no other line.
fn expect_story(log: &Log, beginnings: [String; 5]) {
    let lines = beginning(log);
    assert_eq!(lines.len(), beginnings.len(), "{lines:#?}");
    for ((level, line), beginning) in lines.iter().zip(beginnings) {
        assert!(*level == Level::Info && line.starts_with(&beginning), "not `{beginning}`: {lines:#?}");
    }
}

#[test]
fn a_healthy_start_is_told_in_five_lines() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let logs: [Log; 3] = std::array::from_fn(|_| Log::default());
    let builder = |index: usize| server(data.path(), &addresses[index]).logger(logs[index].logger());
    let mut servers = Vec::from(
        start::<3>(std::array::from_fn(|index| builder(index).cluster(&addresses))).map(Result::unwrap),
    );
    let leading = |log: &Log| beginning(log)[3].1.clone();
    for (log, address) in logs.iter().zip(&addresses) {
        let beginnings = [
            format!("starting a new server at {address} with its data in "),
            "created a cluster; this server is n".to_owned(),
            format!("listening at {address}"),
            leading(log),
            "ready for commands and reads".to_owned(),
        ];
        expect_story(log, beginnings);
    }
    let follower = logs.iter().map(leading).find(|line| line.contains("leads term")).unwrap();
    assert!(
        addresses.iter().any(|address| follower.contains(address)),
        "a leader is named by its address: {follower}"
    );

    servers.remove(0).stop().unwrap();
    let log = Log::default();
    let _again = server(data.path(), &addresses[0]).logger(log.logger()).start(Words::default()).unwrap();
    let beginnings = [
        format!("starting the server at {} with the data in ", addresses[0]),
        "opened the log in ".to_owned(),
        format!("listening at {}", addresses[0]),
        leading(&log),
        "ready for commands and reads".to_owned(),
    ];
    expect_story(&log, beginnings);
}

/// Keeps the records that the crate `log` gets.
struct Records;

static RECORDS: Mutex<Vec<String>> = Mutex::new(Vec::new());

impl log::Log for Records {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        RECORDS.lock().unwrap().push(format!("{} {}: {}", record.level(), record.target(), record.args()));
    }

    fn flush(&self) {}
}

#[test]
fn with_the_feature_tracing_a_server_that_was_given_no_logger_logs_to_tracing_and_so_to_log() {
    log::set_logger(&Records).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let data = tempfile::tempdir().unwrap();
    let _server = Server::open(data.path()).start(Words::default()).unwrap();
    let expected = format!("INFO quorate: starting a new server with its data in {}", data.path().display());
    let records = RECORDS.lock().unwrap();
    assert!(records.iter().any(|record| record.starts_with(&expected)), "{records:#?}");
}

#[test]
fn an_initial_member_that_waits_for_others_says_for_whom() {
    let (data, [one, two]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let log = Log::default();
    thread::scope(|scope| {
        let first = server(data.path(), &one).cluster([&one, &two]).logger(log.logger());
        let first = scope.spawn(|| first.start(Words::default()).unwrap());
        wait_until("it says for whom it waits", || log.count(&format!("still waiting for {two}")) > 0);
        let second = server(data.path(), &two).cluster([&one, &two]).start(Words::default()).unwrap();
        drop((first.join().unwrap(), second));
    });
    assert_eq!(log.count("still waiting"), 1, "{:#?}", log.lines());
    assert_eq!(log.count("created a cluster"), 1, "{:#?}", log.lines());
}
