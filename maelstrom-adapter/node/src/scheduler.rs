//! Does things later, in a separate thread.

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

/// Returns the time `wait` after `from`, or a century after it if that is sooner. An `Instant` cannot express
/// `Duration::MAX` from now.
pub(crate) fn later(from: Instant, wait: Duration) -> Instant {
    from + wait.min(Duration::from_secs(100 * 365 * 24 * 3600))
}

/// Jobs with the times at which they are due. They must be short, because they run one after another. Clones
/// share the same jobs.
#[derive(Clone, Default)]
pub(crate) struct Scheduler {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signals that there is a new job, or that the schedule was closed.
    news: Condvar,
}

#[derive(Default)]
struct State {
    /// The jobs, ordered by time. The number distinguishes jobs with the same time.
    jobs: BTreeMap<(Instant, u64), Job>,
    last_number: u64,
    has_thread: bool,
    is_closed: bool,
}

impl Scheduler {
    /// Runs `job` at that time, or immediately afterwards.
    pub(crate) fn at(&self, due: Instant, job: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.shared.state);
        if state.is_closed {
            return;
        }
        state.last_number += 1;
        let number = state.last_number;
        state.jobs.insert((due, number), Box::new(job));
        let is_first = !std::mem::replace(&mut state.has_thread, true);
        drop(state);
        self.shared.news.notify_one();
        if is_first {
            let schedule = self.clone();
            if let Err(error) = spawn("timers", move || schedule.work()) {
                // The next job tries to start the thread again.
                lock(&self.shared.state).has_thread = false;
                notice(&format!("timers stand still: {error}"));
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
                    state = wait_for(&self.shared.news, state, left);
                }
                None => state = wait(&self.shared.news, state),
            }
        }
    }

    /// Drops all jobs, and accepts no new ones.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.shared.state);
        state.is_closed = true;
        let jobs = std::mem::take(&mut state.jobs);
        drop(state);
        // The jobs are dropped without the lock, because their values may need it when they are dropped.
        drop(jobs);
        self.shared.news.notify_all();
    }
}

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule").finish_non_exhaustive()
    }
}
