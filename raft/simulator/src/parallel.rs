//! Runs simulations in parallel, one per thread.

use std::{
    collections::VecDeque,
    env,
    io::{self, IsTerminal as _, Write as _},
    num::NonZero,
    panic::resume_unwind,
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, ScopedJoinHandle},
};

use parking_lot::{Condvar, Mutex};

use crate::{
    plan::Plan,
    runner,
    summary::CheckSummary,
    trace::Report,
    typed::Typed,
    violation::{Violation, fail},
    workload::contract::ContractCheck,
};

/// The environment variable that limits the number of simulations that a process runs at the same time.
const JOBS: &str = "QUORATE_JOBS";

/// For how many of the first plans the contract of a database is checked.
const CONTRACT_CHECKS: usize = 2;

/// The number of running simulations, across all tests in this process.
static RUNNING: Mutex<u64> = Mutex::new(0);
static HAS_ENDED: Condvar = Condvar::new();

/// A permit to run one simulation.
pub(crate) struct Job(());

impl Job {
    /// Blocks until the number of running simulations is below the limit, then takes a permit.
    #[track_caller]
    pub(crate) fn wait() -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get) as u64;
        let limit = number_from_environment(JOBS).unwrap_or(cores).max(1);
        let mut running = RUNNING.lock();
        HAS_ENDED.wait_while(&mut running, |running| *running >= limit);
        *running += 1;
        Self(())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        *RUNNING.lock() -= 1;
        HAS_ENDED.notify_one();
    }
}

/// Executes plans until one causes a violation. Returns the first failing plan in input order, even if a
/// later one failed sooner. Each workload is created on the thread that runs it.
#[track_caller]
pub(crate) fn run_all(
    plans: impl Iterator<Item = Plan>,
    workload: &(impl Fn() -> Typed + Sync),
) -> Result<CheckSummary, Box<(Plan, Violation)>> {
    let has_failed = &AtomicBool::new(false);
    let progress = Progress::new();
    thread::scope(|scope| {
        let mut checked = CheckSummary::default();
        let mut collect = |thread: ScopedJoinHandle<'_, (Plan, Report)>| {
            let (plan, report) = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            if let Some(violation) = report.violation {
                return Err(Box::new((plan, violation)));
            }
            checked.add(&report);
            progress.show(&checked.to_string());
            Ok(())
        };
        let mut threads = VecDeque::new();
        for (number, plan) in plans.enumerate() {
            let job = Job::wait();
            if has_failed.load(Ordering::Relaxed) {
                break;
            }
            threads.push_back(scope.spawn(move || {
                let contract =
                    if number < CONTRACT_CHECKS { ContractCheck::Always } else { ContractCheck::OnViolation };
                let report = runner::run(plan.clone(), workload(), false, contract);
                if report.violation.is_some() {
                    has_failed.store(true, Ordering::Relaxed);
                }
                drop(job);
                (plan, report)
            }));
            let finished = threads.iter().take_while(|thread| thread.is_finished()).count();
            for thread in threads.drain(..finished) {
                collect(thread)?;
            }
        }
        for thread in threads {
            collect(thread)?;
        }
        Ok(checked)
    })
}

/// A progress line, shown only on a terminal and cleared on drop.
pub(crate) struct Progress {
    is_shown: bool,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self { is_shown: io::stderr().is_terminal() }
    }

    pub(crate) fn show(&self, text: &str) {
        if self.is_shown {
            // Save and restore the cursor, so that the test runner's output overwrites this line. Write to
            // stderr directly, because the runner captures `eprint!`.
            let _shown = io::stderr().write_all(format!("\x1b7{text}\x1b[K\x1b8").as_bytes());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.show("");
    }
}

/// Returns the number in an environment variable, if it is set.
#[track_caller]
pub(crate) fn number_from_environment(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    match text.parse() {
        Ok(number) => Some(number),
        Err(_) => fail(&format!("{name}={text} is not a number")),
    }
}
