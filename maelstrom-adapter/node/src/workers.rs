//! The threads that handle messages. There are enough of them that a message does not have to wait for
//! another one.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::{Duration, Instant};

use crate::{
    raw::spawn,
    sync::{lock, wait, wait_for},
};

/// The maximum number of messages that are handled at the same time. Further ones have to wait.
const THREADS_MAX: usize = 1000;

type Job = Box<dyn FnOnce() + Send>;

/// Threads that run jobs. Clones share the same threads.
#[derive(Clone, Default)]
pub(crate) struct Workers {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signals that there is a job.
    work: Condvar,
    /// Signals that all threads are idle.
    rest: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    idle: usize,
    /// The jobs that wait until the first one is finished, while it is running.
    held: Option<Vec<Job>>,
}

impl Workers {
    /// Runs `job` in a thread. It begins at once, unless there are very many jobs.
    pub(crate) fn push(&self, job: impl FnOnce() + Send + 'static) {
        self.push_boxed(Box::new(job));
    }

    fn push_boxed(&self, job: Job) {
        let mut state = lock(&self.shared.state);
        if let Some(held) = &mut state.held {
            held.push(job);
            return;
        }
        state.jobs.push_back(job);
        if state.jobs.len() <= state.idle {
            drop(state);
            self.shared.work.notify_one();
        } else if state.threads < THREADS_MAX {
            state.threads += 1;
            drop(state);
            let workers = self.clone();
            if spawn("handler", move || workers.work()).is_err() {
                // The job waits for one of the other threads.
                lock(&self.shared.state).threads -= 1;
            }
        }
    }

    /// Runs `job` in a thread, and lets all later jobs wait until it is finished.
    pub(crate) fn begin_with(&self, job: impl FnOnce() + Send + 'static) {
        let workers = self.clone();
        let (begin, begun) = mpsc::channel();
        self.push(move || {
            // This waits until later jobs are really held back.
            let _ = begun.recv();
            job();
            let held = lock(&workers.shared.state).held.take();
            for job in held.into_iter().flatten() {
                workers.push_boxed(job);
            }
        });
        lock(&self.shared.state).held = Some(Vec::new());
        let _ = begin.send(());
    }

    fn work(&self) {
        let mut state = lock(&self.shared.state);
        loop {
            if let Some(job) = state.jobs.pop_front() {
                drop(state);
                job();
                state = lock(&self.shared.state);
            } else {
                state.idle += 1;
                self.shared.rest.notify_all();
                state = wait(&self.shared.work, state);
                state.idle -= 1;
            }
        }
    }

    /// Waits until all jobs are finished, but not longer than `timeout`.
    pub(crate) fn finish(&self, timeout: Duration) {
        let end = Instant::now() + timeout;
        let mut state = lock(&self.shared.state);
        while state.idle < state.threads || !state.jobs.is_empty() {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            state = wait_for(&self.shared.rest, state, left);
        }
    }
}
