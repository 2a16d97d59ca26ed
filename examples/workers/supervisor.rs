//! Restarts failed workers. It has no clock and no threads, so that a simulation can run it.

use std::time::Duration;

const FAILURES_MAX: usize = 5;

/// A task that runs in short steps.
pub(crate) trait Worker {
    /// Starts the worker, or restarts it after a failure.
    fn start(&mut self);
    /// Runs one step, and returns the time at which the next one is due.
    fn step(&mut self, now: Duration) -> Result<Duration, String>;
}

/// Restarts workers when they fail. After more than five failures within a minute, the supervisor itself
/// fails.
///
/// A supervisor is also a worker, so supervisors can form a tree. If one fails, its parent restarts the whole
/// branch.
pub(crate) struct Supervisor {
    /// The workers, each paired with the time its next step is due.
    workers: Vec<(Duration, Box<dyn Worker>)>,
    restarts_all: bool,
    failures: Vec<Duration>,
}

impl Supervisor {
    /// Creates a supervisor for independent workers, which restarts only the one that failed.
    pub(crate) fn one_by_one(workers: Vec<Box<dyn Worker>>) -> Self {
        let workers = workers.into_iter().map(|worker| (Duration::ZERO, worker)).collect();
        Self { workers, restarts_all: false, failures: Vec::new() }
    }

    /// Creates a supervisor for interdependent workers, which restarts all of them when one fails.
    pub(crate) fn together(workers: Vec<Box<dyn Worker>>) -> Self {
        Self { restarts_all: true, ..Self::one_by_one(workers) }
    }
}

impl Worker for Supervisor {
    fn start(&mut self) {
        self.failures.clear();
        for worker in &mut self.workers {
            restart(worker, Duration::ZERO);
        }
    }

    fn step(&mut self, now: Duration) -> Result<Duration, String> {
        for at in 0..self.workers.len() {
            let (due, worker) = &mut self.workers[at];
            if *due > now {
                continue;
            }
            match worker.step(now) {
                Ok(next) => *due = next,
                Err(reason) => {
                    self.failures.retain(|failure| now - *failure < Duration::from_secs(60));
                    self.failures.push(now);
                    if self.failures.len() > FAILURES_MAX {
                        return Err(reason);
                    }
                    // Back off exponentially, so that an overloaded resource can recover.
                    let due = now + Duration::from_millis(100 << self.failures.len());
                    let failed = if self.restarts_all { 0..self.workers.len() } else { at..at + 1 };
                    for worker in &mut self.workers[failed] {
                        restart(worker, due);
                    }
                }
            }
        }
        Ok(self.workers.iter().map(|(due, _)| *due).min().unwrap_or(Duration::MAX))
    }
}

fn restart((due, worker): &mut (Duration, Box<dyn Worker>), at: Duration) {
    worker.start();
    *due = at;
}
