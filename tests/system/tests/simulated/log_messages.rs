//! Tests a server's log output.

use std::panic::{self, AssertUnwindSafe};

use quorate::logging::{self, Level, Logger};
use quorate_simulator::os::{channel, sync::Mutex};
use slog::{Drain, Never, OwnedKVList, Record, info, o, warn};

use crate::support::*;

/// Checks the log up to the line that says that the server is ready. All lines must have the level info.
fn expect_start(log: &Log, address: &str, first: &str, second: &str) {
    wait_until("the server is ready", || log.count("ready for commands") > 0);
    let mut lines = log.lines();
    // Each other server has a line with its address.
    lines.retain(|(_, line)| !line.contains(" is at "));
    // The groups of the metadata and of the state each elect a leader.
    let beginnings =
        [first, second, &format!("listening at {address}"), "", "", "ready for commands and reads"];
    assert!(
        lines[3..5]
            .iter()
            .all(|(_, line)| line.contains("elected leader in term") || line.contains("following leader")),
        "{lines:#?}"
    );
    for ((level, line), beginning) in lines.iter().zip(beginnings) {
        assert!(*level == Level::Info && line.starts_with(beginning), "not `{beginning}`: {lines:#?}");
    }
}

#[test]
fn healthy_start_logs_six_lines() {
    simulate(|| {
        let (addresses, logs) = (addresses::<3>(), <[Log; 3]>::default());
        let builder =
            |at: usize| server::<Words>(&addresses[at]).cluster(&addresses).logger(logs[at].logger());
        let servers = start([0, 1, 2].map(builder)).map(Result::unwrap);
        for (log, address) in logs.iter().zip(&addresses) {
            let first = format!("starting a new server at {address} with data directory ");
            expect_start(log, address, &first, "created a cluster; this server is n");
        }
        assert_eq!(logs[0].count(&format!("n2 is at {}", addresses[1])), 1, "other lines name only the id");

        servers[0].stop().unwrap();
        let (log, address) = (Log::default(), &addresses[0]);
        let _again =
            server(address).cluster(&addresses).logger(log.logger()).start(Words::default()).unwrap();
        let first = format!("starting the server at {address} with data directory ");
        expect_start(&log, address, &first, "opened the log in ");
    });
}

#[test]
fn bootstrap_logs_missing_members() {
    simulate(|| {
        let ([one, two], log) = (addresses(), Log::default());
        let first = server(&one).cluster([&one, &two]).timeout(2 * TIMEOUT).logger(log.logger());
        let first = spawn(|| first.start(Words::default()).unwrap());
        // The warning is due after 10 s, and the server tries again at least every 500 ms.
        let is_logged = || log.count(&format!("still waiting for {two}")) > 0;
        becomes_true(10 * SECOND..10_600 * MILLISECOND, "it says for whom it waits", is_logged);
        let second = server(&two).cluster([&one, &two]).start(Words::default()).unwrap();
        drop((first(), second));
        assert_eq!(
            [log.count("still waiting"), log.count("created a cluster")],
            [1, 1],
            "{:#?}",
            log.lines()
        );
    });
}

/// A drain that runs a function before it passes a message on. As with a drain in a mutex, asking for its level waits too.
struct Before<F>(AssertUnwindSafe<Mutex<F>>, Log);

impl<F: Fn()> Drain for Before<F> {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, pairs: &OwnedKVList) -> Result<(), Never> {
        self.0.lock()();
        self.1.log(record, pairs)
    }

    fn is_enabled(&self, _: Level) -> bool {
        drop(self.0.lock());
        true
    }
}

fn before(log: &Log, action: impl Fn() + Send + 'static) -> Logger {
    Logger::root(Before(AssertUnwindSafe(Mutex::new(action)), log.clone()), o!())
}

/// Returns a logger that blocks until the sender is dropped.
fn blocked(log: &Log) -> (Logger, channel::Sender<()>) {
    let (unblock, blocked) = channel::unbounded();
    (before(log, move || _ = blocked.recv()), unblock)
}

#[test]
fn servers_whose_loggers_block_or_panic_elect_a_leader() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [(one, _blocks), (two, _also_blocks)] = [(); 2].map(|()| blocked(&Log::default()));
        let loggers = [one, two, before(&Log::default(), || panic::resume_unwind(Box::new(())))];
        let builder =
            |at: usize| server::<Words>(&addresses[at]).cluster(&addresses).logger(loggers[at].clone());
        let mut servers = Vec::from(start([0, 1, 2].map(builder)).map(Result::unwrap));
        let client = client::<Words>(&addresses);
        assert_eq!(client.call(add("a")), Ok(1));
        drop(servers.remove(leader(&servers)));
        assert_eq!(client.call(add("a")), Ok(2));
        let metrics = servers[0].metrics().render();
        let dropped =
            metrics.lines().find(|line| line.starts_with("quorate_log_lines_dropped_total")).unwrap();
        assert!(!dropped.ends_with(" 0"), "{dropped}");
    });
}

#[test]
fn blocked_logger_drops_info_lines_keeps_warnings_and_reports_the_count() {
    simulate(|| {
        let (log, text) = (Log::default(), "x".repeat(100_000));
        let (logger, unblock) = blocked(&log);
        let logger = logging::non_blocking(logger);
        (0..100).for_each(|_| info!(logger, "{text}"));
        warn!(logger, "the disk is full");
        drop(unblock);
        wait_until("the gap is reported", || log.count("log lines") > 0);
        let lines: Vec<_> = log.lines().into_iter().map(|(_, line)| line).collect();
        let [kept @ .., warning, gap] = &lines[..] else { panic!("too few lines") };
        // Lines below warnings may fill 2 MiB.
        assert_eq!((kept.len(), &warning[..]), (20, "the disk is full"));
        assert!(gap.starts_with("dropped 80 log lines"), "{gap}");
    });
}

#[test]
fn failed_start_flushes_all_lines_to_a_slow_logger() {
    simulate(|| {
        let (written, lines) = channel::unbounded();
        let write_slowly = move || {
            sleep(500 * MILLISECOND);
            written.send(()).unwrap();
        };
        let log = Log::default();
        assert!(
            lone_server().take_over().logger(before(&log, write_slowly)).start(Words::default()).is_err()
        );
        // Reading the log waits for the lines that are still on their way.
        let written = lines.len();
        assert_eq!((log.count("starting a new server"), lines.len()), (1, written));
    });
}
