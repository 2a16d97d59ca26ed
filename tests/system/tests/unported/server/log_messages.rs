//! What operators read in the log of a server.

use std::sync::{Arc, Mutex, mpsc};

use quorate::logging::{self, Level, Logger};
use slog::{Drain, Never, OwnedKVList, Record, info, o, warn};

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
    "one iteration of the main loop",
    "no quorum was heard",
    "without a leader",
];

/// The lines up to the one that says that the server is ready, without those that only a busy machine adds.
fn beginning(log: &Log) -> Vec<(Level, String)> {
    wait_until("the server is ready", || log.count("ready for commands") > 0);
    let mut lines = log.lines();
    lines.truncate(1 + lines.iter().position(|(_, line)| line.contains("ready for commands")).unwrap());
    lines.retain(|(_, line)| !OF_BUSY_MACHINES.iter().any(|words| line.contains(words)));
    // Each other server has a line with its address.
    lines.retain(|(_, line)| !line.contains(" is at "));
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
    assert_eq!(logs[0].count(&format!("n2 is at {}", addresses[1])), 1, "other lines name only the id");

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

#[cfg(feature = "tracing")]
#[test]
fn with_the_feature_tracing_a_server_that_was_given_no_logger_logs_to_tracing_and_so_to_log() {
    /// Keeps the records that the crate `log` gets.
    struct Records;

    static RECORDS: Mutex<Vec<String>> = Mutex::new(Vec::new());

    impl log::Log for Records {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &log::Record<'_>) {
            RECORDS.lock().unwrap().push(format!(
                "{} {}: {}",
                record.level(),
                record.target(),
                record.args()
            ));
        }

        fn flush(&self) {}
    }

    log::set_logger(&Records).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let data = tempfile::tempdir().unwrap();
    let _server = Server::open(data.path()).start(Words::default()).unwrap();
    let expected = format!("INFO quorate: starting a new server with its data in {}", data.path().display());
    logging::flush();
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

/// A drain of a user, which runs a function before it passes a message on.
struct Before<F>(F, Log);

impl<F: Fn(&str)> Drain for Before<F> {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, pairs: &OwnedKVList) -> Result<(), Never> {
        self.0(&record.msg().to_string());
        self.1.log(record, pairs)
    }
}

/// Returns a logger that blocks until the sender is dropped. It is in a mutex, so asking for its level blocks too.
fn blocked(log: &Log) -> (Logger, mpsc::Sender<()>) {
    let (unblock, blocked) = mpsc::channel();
    let drain = Mutex::new(Before(move |_: &str| _ = blocked.recv(), log.clone()));
    (Logger::root(drain.ignore_res(), o!()), unblock)
}

#[test]
fn servers_whose_loggers_block_or_panic_elect_a_leader() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [(one, _blocks), (two, _also_blocks)] = [(); 2].map(|()| blocked(&Log::default()));
    // This prints no message.
    let panics = |_: &str| std::panic::resume_unwind(Box::new(()));
    let loggers = [one, two, Logger::root(Before(panics, Log::default()), o!())];
    let builder =
        |at: usize| server(data.path(), &addresses[at]).cluster(&addresses).logger(loggers[at].clone());
    let mut servers = Vec::from(start([0, 1, 2].map(builder)).map(Result::unwrap));
    let client = client(addresses);
    assert_eq!(client.call(add("a")), Ok(1));
    drop(servers.remove(leader(&servers)));
    assert_eq!(client.call(add("a")), Ok(2));
    let metrics = servers[0].metrics().render();
    let dropped = metrics.lines().find(|line| line.starts_with("quorate_log_lines_dropped_total")).unwrap();
    assert!(!dropped.ends_with(" 0"), "{dropped}");
}

#[test]
fn a_blocked_logger_loses_lines_but_no_warning_and_is_told_how_many() {
    let (log, text) = (Log::default(), "x".repeat(100_000));
    let (logger, unblock) = blocked(&log);
    let logger = logging::non_blocking(logger);
    (0..100).for_each(|_| info!(logger, "{text}"));
    warn!(logger, "the disk is full");
    drop(unblock);
    wait_until("the gap is reported", || log.count("log lines") > 0);
    let lines: Vec<_> = log.lines().into_iter().map(|(_, line)| line).collect();
    let [kept @ .., warning, gap] = &lines[..] else { panic!("too few lines") };
    assert!(kept.len() < 25 && warning == "the disk is full", "{} lines", kept.len());
    assert!(gap.starts_with(&format!("dropped {} log lines", 100 - kept.len())), "{gap}");
}

#[test]
fn a_slow_logger_has_all_lines_when_a_start_has_failed() {
    let (data, lines) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
    let written = Arc::clone(&lines);
    let write_slowly = move |line: &str| {
        thread::sleep(Duration::from_millis(50));
        written.lock().unwrap().push(line.to_owned());
    };
    let logger = Logger::root(Before(write_slowly, Log::default()), o!());
    assert!(Server::open(data.path()).take_over().logger(logger).start(Words::default()).is_err());
    assert!(lines.lock().unwrap().concat().contains("starting a new server"));
}
