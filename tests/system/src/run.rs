//! Starts the servers and runs the crash test's rounds.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    process::ExitStatus,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use crate::{
    client::{Groups, Worker},
    convergence::settle,
    history::Histories,
    options::{CommandLine, Fault},
    plan::{Action, Plan},
    servers::{Servers, ServersError},
};

/// The timeout for any step while all servers are running. It allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A shorter timeout for servers with an injected bug, which may never respond once they have lost data.
const TIMEOUT_IF_BROKEN: Duration = Duration::from_secs(8);

/// How long clients continue when all servers are running again.
const CALM: Duration = Duration::from_millis(500);

/// The minimum number of registers that clients use in each round.
const REGISTERS: u64 = 3;

/// One in this many groups has a register that is used in a round. The others are quiesced.
const BUSY_PART: u64 = 2;

/// An error that prevents the test from running. Server misbehavior is reported as a violation instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The servers cannot be run.
    #[error(transparent)]
    Servers(#[from] ServersError),
    /// The temporary data directory could not be created.
    #[error("cannot create a data directory in {} ({source}); check that it is writable", std::env::temp_dir().display())]
    Directory {
        /// The error of the operating system.
        source: io::Error,
    },
}

/// The result of a test.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// How many rounds were begun.
    pub rounds: u32,
    /// How many servers were killed.
    pub kills: usize,
    /// How many writes were acknowledged.
    pub acknowledged: u64,
    /// The violations that were found.
    pub violations: Vec<String>,
    /// The directory with the data and logs of the servers, if it was kept.
    pub kept: Option<PathBuf>,
}

impl fmt::Display for Report {
    /// Writes the last line of the output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, kills, acknowledged, .. } = self;
        let violations = self.violations.len();
        write!(f, "rounds={rounds} kills={kills} acknowledged={acknowledged} violations={violations}")
    }
}

/// Runs the test until all rounds are done, or one of them has found a violation. Calls `say` with a description of
/// each round. `program` is the crash test's own binary, which also runs the servers.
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
    let servers = start_servers(options, program, directory.path())?;
    let addresses = servers.member_addresses();
    let timeout = if options.broken.is_some() { TIMEOUT_IF_BROKEN } else { TIMEOUT };
    // Servers are down for some seconds at most, so almost every call gets an answer.
    let worker = |number| Worker::new(number, Groups::connect(&addresses, options.groups, timeout / 2), seed);
    let mut workers: Vec<_> = (1..=options.clients).map(worker).collect();

    let (histories, report) = (Histories::default(), Report::default());
    let mut test = Test { groups: options.groups, timeout, servers, histories, report };
    test.settle();
    while test.report.rounds < options.rounds && test.report.violations.is_empty() {
        test.report.rounds += 1;
        let (round, before) = (test.report.rounds, test.report.acknowledged);
        let plan = Plan::draw(seed, round, options.nodes);
        test.round(&plan, &mut workers)?;
        let acknowledged = test.report.acknowledged - before;
        say(&format!("round {round} of {}: {plan}; acknowledged {acknowledged}", options.rounds));
    }

    let Test { servers, mut report, .. } = test;
    drop(servers);
    if options.keep || !report.violations.is_empty() {
        report.kept = Some(directory.keep());
    }
    Ok(report)
}

fn start_servers(options: &CommandLine, program: PathBuf, directory: &Path) -> Result<Servers, ServersError> {
    let mut flags = vec![
        // An election timeout is 10 to 20 ticks, so elections fit between the faults.
        "--tick-ms=10".to_owned(),
        format!("--groups={}", options.groups),
        "--lose-unsynced".to_owned(),
    ];
    if options.broken == Some(Fault::LyingDisk) {
        flags.push("--lie".to_owned());
    }
    let mut servers = Servers::new(program, directory.to_owned(), options.nodes, flags)?;
    if options.broken == Some(Fault::OldCopy) {
        servers.restore_old_copies();
    }
    servers.ids().try_for_each(|id| servers.start(id))?;
    Ok(servers)
}

/// A running test.
struct Test {
    /// The number of named groups, in addition to the main group.
    groups: u64,
    /// How long anything may take when all servers are running.
    timeout: Duration,
    servers: Servers,
    histories: Histories,
    report: Report,
}

impl Test {
    fn round(&mut self, plan: &Plan, workers: &mut [Worker]) -> Result<(), ServersError> {
        let registers = self.registers();
        self.play_while_clients_work(plan, workers, &registers)?;
        self.report.acknowledged = workers.iter().map(Worker::acknowledged).sum();
        if self.report.violations.is_empty() {
            self.settle();
        }
        if self.report.violations.is_empty() {
            let checked = self.check_registers();
            self.report.violations.extend(checked.err());
        }
        Ok(())
    }

    /// Returns the registers of this round. Each round uses new ones, because a short history is checked faster.
    fn registers(&self) -> Vec<u64> {
        let count = (self.groups / BUSY_PART).max(REGISTERS);
        let first = u64::from(self.report.rounds) * count;
        (first..first + count).collect()
    }

    /// Lets clients write and read these registers until the plan has ended, and records their operations.
    ///
    /// The plan begins after the first write, so that there is something to lose even on a busy machine. If no write is
    /// acknowledged in time, that is a violation.
    fn play_while_clients_work(
        &mut self,
        plan: &Plan,
        workers: &mut [Worker],
        registers: &[u64],
    ) -> Result<(), ServersError> {
        let (has_written, stop) = (AtomicBool::new(false), AtomicBool::new(false));
        let (start, deadline) = (self.histories.start(), Instant::now() + self.timeout);
        let (played, records) = thread::scope(|scope| {
            let work = |worker| {
                scope.spawn(|| Worker::work(worker, registers, || start.elapsed(), &has_written, &stop))
            };
            let working: Vec<_> = workers.iter_mut().map(work).collect();
            while !has_written.load(Ordering::Relaxed) && Instant::now() < deadline {
                thread::sleep(Duration::from_millis(1));
            }
            if !has_written.load(Ordering::Relaxed) {
                self.report
                    .violations
                    .push("no write was acknowledged although all servers are running".to_owned());
            }
            let played = self.play(plan);
            stop.store(true, Ordering::Relaxed);
            (played, working.into_iter().map(thread::ScopedJoinHandle::join).collect::<Vec<_>>())
        });
        for record in records {
            match record {
                Ok(Ok(record)) => self.histories.add(record),
                Ok(Err(error)) => {
                    self.report.violations.push(format!("a client received an unexpected error: {error}"));
                }
                Err(_) => self.report.violations.push("a test client panicked".to_owned()),
            }
        }
        played
    }

    fn play(&mut self, plan: &Plan) -> Result<(), ServersError> {
        for step in &plan.steps {
            thread::sleep(step.after);
            for &id in &step.servers {
                match step.action {
                    Action::Kill => self.kill(id),
                    Action::Start => self.servers.start(id)?,
                    Action::Pause => self.servers.set_paused(id, true),
                    Action::Resume => self.servers.set_paused(id, false),
                }
            }
        }
        thread::sleep(CALM);
        Ok(())
    }

    /// Kills a server. Records a violation if it had already ended.
    fn kill(&mut self, id: u64) {
        match self.servers.kill(id) {
            None => self.report.kills += 1,
            Some(status) => self.report.violations.push(ended_by_itself(id, status)),
        }
    }

    /// Waits until the servers have reached the same state. All of them are running.
    fn settle(&mut self) {
        let settled = settle(&mut self.servers, self.groups, self.timeout);
        self.report.violations.extend(settled.err());
        let ended = self.servers.ended();
        self.report.violations.extend(ended.into_iter().map(|(id, status)| ended_by_itself(id, status)));
    }

    /// Reads all registers, and checks them together with the answers that the clients have got.
    fn check_registers(&mut self) -> Result<(), String> {
        let call = self.histories.now();
        let groups = Groups::connect(&self.servers.member_addresses(), self.groups, self.timeout);
        let read = groups.read().map_err(|error| {
            format!("cannot read the registers although all servers are running: {error}")
        })?;
        self.histories.check(call, read)
    }
}

fn ended_by_itself(id: u64, status: ExitStatus) -> String {
    format!("n{id} exited unexpectedly ({status}); see its log")
}
