//! Runs simulations in parallel. Each simulation is single-threaded, so the results do not depend on the
//! thread count.

use std::{
    io::{self, Write},
    path::Path,
    sync::{
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use quorate_simulator::{Report, Violation};

use crate::{
    attempt::{Simulate, Times, attempt},
    cases::{Case, Cases},
    finding::Finding,
    progress::Progress,
    summary::Summary,
};

/// One seed in this many is run twice, to check that both runs are identical.
const TWICE: u64 = 50;
/// No new seeds are started after this many violations.
const VIOLATIONS_MAX: u64 = 20;
/// Progress refresh interval while waiting for a simulation to finish.
const PERIOD: Duration = Duration::from_millis(200);

/// The simulations to run.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) cases: Cases,
    /// When to stop.
    pub(crate) limits: Limits,
    /// The number of threads.
    pub(crate) jobs: usize,
    /// If true, violations are printed without shrinking their plans, and do not stop the batch.
    pub(crate) keeps_going: bool,
}

/// The limits on a batch's seed count and running time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    /// The maximum number of seeds.
    pub(crate) seeds: Option<u64>,
    /// No new seeds are started after this time.
    pub(crate) time: Option<Duration>,
}

impl Batch {
    /// Runs simulations until a limit is reached or `stop` is set. Prints violations to `out`. Unless
    /// `keeps_going` is set, stores the first violation of each guarantee in a subdirectory of `store`.
    ///
    /// # Errors
    /// Fails if a violation cannot be printed or stored.
    pub(crate) fn run(
        &self,
        simulate: Simulate,
        store: &Path,
        stop: &AtomicBool,
        out: &mut dyn Write,
    ) -> Result<Summary, io::Error> {
        let until = self.limits.time.map(|time| Instant::now() + time);
        let next = AtomicU64::new(0);
        let is_enough = AtomicBool::new(false);
        let take = || {
            let is_over = stop.load(Ordering::Relaxed)
                || is_enough.load(Ordering::Relaxed)
                || until.is_some_and(|until| Instant::now() >= until);
            let number = next.fetch_add(1, Ordering::Relaxed);
            let is_wanted = !is_over && self.limits.seeds.is_none_or(|seeds| number < seeds);
            if is_wanted { Some(number) } else { None }
        };
        let work = |reports: &mpsc::Sender<(Case, Report)>| {
            while let Some(number) = take() {
                let case = self.cases.nth(number);
                let times = if number % TWICE == 0 { Times::Twice } else { Times::Once };
                let report = attempt(simulate, &case.plan(), times, false);
                if reports.send((case, report)).is_err() {
                    return;
                }
            }
        };
        thread::scope(|scope| {
            let (sender, reports) = mpsc::channel();
            for _ in 0..self.jobs {
                let sender = sender.clone();
                scope.spawn(move || work(&sender));
            }
            drop(sender);
            let collected = self.collect(&reports, Store { simulate, path: store }, &is_enough, out);
            is_enough.store(true, Ordering::Relaxed);
            collected
        })
    }

    fn collect(
        &self,
        reports: &mpsc::Receiver<(Case, Report)>,
        store: Store<'_>,
        is_enough: &AtomicBool,
        out: &mut dyn Write,
    ) -> Result<Summary, io::Error> {
        let mut summary = Summary::new();
        let mut progress = Progress::new(self.limits);
        loop {
            match reports.recv_timeout(PERIOD) {
                Ok((case, report)) => {
                    let is_first_of_guarantee = summary.add(case, &report);
                    let shrinks = is_first_of_guarantee && !self.keeps_going;
                    if let Some(violation) = report.violation {
                        progress.pause(|| store.keep(case, violation, shrinks, out))?;
                    }
                    if !self.keeps_going && summary.violations() >= VIOLATIONS_MAX {
                        is_enough.store(true, Ordering::Relaxed);
                    }
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            }
            progress.show(&summary);
        }
        Ok(summary)
    }
}

/// Shrinks failing plans and stores them under `path`.
#[derive(Clone, Copy)]
struct Store<'a> {
    simulate: Simulate,
    path: &'a Path,
}

impl Store<'_> {
    /// Prints a violation. If `shrinks` is true, also shrinks and stores its plan.
    fn keep(self, case: Case, violation: Violation, shrinks: bool, out: &mut dyn Write) -> io::Result<()> {
        if !shrinks {
            return writeln!(out, "\n{case}: {violation}\n  run it again: {}", case.replay());
        }
        let finding = Finding::explain(self.simulate, case, violation);
        let directory = self.path.join(case.seed.to_string());
        finding.store(&directory)?;
        writeln!(out, "\n{}", finding.words(&directory))
    }
}
