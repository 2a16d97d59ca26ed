//! Runs the test: starts the servers, and then one round after another.

mod failover;
mod report;

use std::{
    io,
    path::PathBuf,
    process::ExitStatus,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use self::failover::FailoverRounds;
pub use self::report::Report;
use crate::{
    client::Worker,
    convergence::settle,
    disaster_recovery::DisasterRounds,
    history::Record,
    options::{CommandLine, Fault},
    placement::Placement,
    rounds::Rounds,
    servers::{Servers, ServersError},
};

/// How long anything may take when all servers are running, on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The same for servers with a planted fault. Without their data they may never answer, and a test that waits for them
/// need not take a minute.
const TIMEOUT_IF_BROKEN: Duration = Duration::from_secs(8);

/// The minimum number of registers that clients use in each round.
const REGISTERS: u64 = 3;

/// Why a test cannot be run. If a server does something wrong, this is a violation, and not an error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The servers cannot be run.
    #[error(transparent)]
    Servers(#[from] ServersError),
    /// There is no directory for their data.
    #[error("no directory for the servers' data: see that {} can be written ({source})", std::env::temp_dir().display())]
    Directory {
        /// The error of the operating system.
        source: io::Error,
    },
}

/// Runs the test, and calls `say` with a description of each round. `program` is the crash test's own binary, which
/// also runs the servers.
///
/// # Errors
/// Returns an [`Error`] if the test cannot be run.
pub fn run(
    options: &CommandLine,
    seed: u64,
    program: PathBuf,
    mut say: impl FnMut(&str),
) -> Result<Report, Error> {
    let directory = tempfile::Builder::new()
        .prefix("crash-test-")
        .tempdir()
        .map_err(|source| Error::Directory { source })?;
    let mut flags = vec![
        format!("--tick-ms={}", options.tick_ms),
        format!("--groups={}", options.groups),
        if options.failover.is_some() { "--defaults" } else { "--lose-unsynced" }.to_owned(),
    ];
    flags.extend((options.broken == Some(Fault::LyingDisk)).then(|| "--lie".to_owned()));
    let mut servers = Servers::new(program, directory.path().to_owned(), options.nodes, flags)?;
    if options.broken == Some(Fault::OldCopy) {
        servers.restore_old_copies();
    }
    let (joiner, report) = (options.nodes + 1, Report::default());
    let test = Test { options, seed, say: &mut say, directory, servers, joiner, report };
    if options.disaster_recovery {
        let mut days = DisasterRounds::default();
        test.run(|test| days.round(test))
    } else if let Some(signal) = options.failover {
        let mut rounds = FailoverRounds::new(&test, signal);
        test.run(|test| rounds.round(test))
    } else {
        let mut rounds = Rounds::new(&test);
        test.run(|test| rounds.round(test))
    }
}

/// A running test: everything that the kinds of rounds have in common.
pub(crate) struct Test<'a> {
    pub(crate) options: &'a CommandLine,
    pub(crate) seed: u64,
    pub(crate) say: &'a mut dyn FnMut(&str),
    pub(crate) directory: TempDir,
    pub(crate) servers: Servers,
    /// The id of the next new server.
    pub(crate) joiner: u64,
    pub(crate) report: Report,
}

impl Test<'_> {
    /// Returns how long anything may take when all servers are running.
    pub(crate) fn timeout(&self) -> Duration {
        if self.options.broken.is_some() { TIMEOUT_IF_BROKEN } else { TIMEOUT }
    }

    /// Starts the servers, and calls `round` until all rounds are done, or one of them has found a violation.
    fn run(mut self, mut round: impl FnMut(&mut Self) -> Result<(), Error>) -> Result<Report, Error> {
        for id in 1..=self.options.nodes {
            self.servers.start(id)?;
        }
        self.settle();
        while self.report.rounds < self.options.rounds && self.report.violations.is_empty() {
            self.report.rounds += 1;
            round(&mut self)?;
        }
        drop(self.servers);
        if self.options.keep || !self.report.violations.is_empty() {
            self.report.kept = Some(self.directory.keep());
        }
        Ok(self.report)
    }

    /// Returns at least `count` registers for this round. Each round uses new ones, because a short history is checked
    /// faster.
    pub(crate) fn registers(&self, count: u64) -> Vec<u64> {
        let count = count.max(REGISTERS);
        let first = u64::from(self.report.rounds) * count;
        (first..first + count).collect()
    }

    /// Lets clients write and read these registers until `meanwhile` has returned. Returns its result, and the
    /// operations of all clients, whose times are counted from `start`.
    ///
    /// `meanwhile` is called after the first write, so that there is something to lose even on a busy machine. If no
    /// write is acknowledged in time, that is a violation.
    pub(crate) fn while_clients_work<T>(
        &mut self,
        workers: &mut [Worker],
        registers: &[u64],
        start: Instant,
        meanwhile: impl FnOnce(&mut Self) -> T,
    ) -> (T, Record) {
        let (has_written, stop) = (AtomicBool::new(false), AtomicBool::new(false));
        let deadline = Instant::now() + self.timeout();
        let (result, records) = thread::scope(|scope| {
            let work = |worker| {
                scope.spawn(|| Worker::work(worker, registers, || start.elapsed(), &has_written, &stop))
            };
            let working: Vec<_> = workers.iter_mut().map(work).collect();
            while !has_written.load(Ordering::Relaxed) && Instant::now() < deadline {
                thread::sleep(Duration::from_millis(1));
            }
            if !has_written.load(Ordering::Relaxed) {
                self.report.violations.push("all servers run, and no write is acknowledged".to_owned());
            }
            let result = meanwhile(self);
            stop.store(true, Ordering::Relaxed);
            (result, working.into_iter().map(thread::ScopedJoinHandle::join).collect::<Vec<_>>())
        });
        let mut operations = Record::new();
        for record in records {
            match record {
                Ok(Ok(record)) => operations.extend(record),
                Ok(Err(finding)) => self.report.violations.push(finding.to_string()),
                Err(_) => self.report.violations.push("a client of this test has panicked".to_owned()),
            }
        }
        (result, operations)
    }

    /// Kills these servers. Records a violation if one of them had already ended.
    pub(crate) fn kill(&mut self, servers: &[u64]) {
        for id in servers {
            let ended = self.servers.kill(*id);
            self.report.violations.extend(ended.map(|status| ended_by_itself(*id, status)));
        }
    }

    /// Waits until the servers have reached the same state. All of them are running.
    pub(crate) fn settle(&mut self) {
        let timeout = self.timeout();
        let unsettled = settle(&mut self.servers, self.options.groups, timeout).err();
        self.report.violations.extend(unsettled.map(|unsettled| unsettled.to_string()));
        let ended = self.servers.ended();
        self.report.violations.extend(ended.into_iter().map(|(id, status)| ended_by_itself(id, status)));
    }

    /// Reads all registers.
    pub(crate) fn read(&self) -> Result<impl Fn(u64) -> u64 + use<>, String> {
        let placement = Placement::of(&self.servers.member_addresses(), self.options.groups, self.timeout());
        placement
            .read()
            .map_err(|error| format!("all servers run, and the registers cannot be read: {error}"))
    }
}

fn ended_by_itself(id: u64, status: ExitStatus) -> String {
    format!("n{id} has ended by itself ({status}): its log says why")
}
