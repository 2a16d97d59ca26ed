//! Runs delayed jobs on a timer thread.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::io::stderr::notice;
use crate::{
    raw::spawn,
    sync::{lock, wait, wait_for},
};

type Job = Box<dyn FnOnce() + Send>;

/// Returns `from + wait`, with `wait` capped at a century, because adding `Duration::MAX` would overflow an
/// `Instant`.
pub(crate) fn later(from: Instant, wait: Duration) -> Instant {
    from + wait.min(Duration::from_secs(100 * 365 * 24 * 3600))
}

/// A queue of delayed jobs. Jobs run sequentially, so they must be short. Clones share the same queue.
#[derive(Clone, Default)]
pub(crate) struct Scheduler {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signaled when a job is added or the scheduler is closed.
    wakeup: Condvar,
}

#[derive(Default)]
struct State {
    /// The jobs, ordered by due time, with a sequence number as a tiebreaker.
    jobs: BTreeMap<(Instant, u64), Job>,
    last_number: u64,
    has_thread: bool,
    is_closed: bool,
}

impl Scheduler {
    /// Runs `job` as soon as possible at or after `due`.
    pub(crate) fn at(&self, due: Instant, job: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.shared.state);
        if state.is_closed {
            return;
        }
        state.last_number += 1;
        let number = state.last_number;
        state.jobs.insert((due, number), Box::new(job));
        let is_first = !state.has_thread;
        state.has_thread = true;
        drop(state);
        self.shared.wakeup.notify_one();
        if is_first {
            let schedule = self.clone();
            if let Err(error) = spawn("timers", move || schedule.work()) {
                // Retry spawning the thread when the next job is scheduled.
                lock(&self.shared.state).has_thread = false;
                notice(&format!("timers are not running: {error}"));
            }
        }
    }

    fn work(&self) {
        let mut state = lock(&self.shared.state);
        while !state.is_closed {
            let now = Instant::now();
            match state.jobs.first_entry() {
                Some(entry) if entry.key().0 <= now => {
                    let job = entry.remove();
                    drop(state);
                    job();
                    state = lock(&self.shared.state);
                }
                Some(entry) => {
                    let left = entry.key().0 - now;
                    state = wait_for(&self.shared.wakeup, state, left);
                }
                None => state = wait(&self.shared.wakeup, state),
            }
        }
    }

    /// Drops all jobs, and accepts no new ones.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.shared.state);
        state.is_closed = true;
        let jobs = std::mem::take(&mut state.jobs);
        drop(state);
        // Drop the jobs outside the lock, because their destructors may acquire it.
        drop(jobs);
        self.shared.wakeup.notify_all();
    }
}

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule").finish_non_exhaustive()
    }
}
