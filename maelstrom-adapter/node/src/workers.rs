//! The thread pool for handlers. It grows on demand, so that one message does not block another.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::{Duration, Instant};

use crate::{
    raw::spawn,
    sync::{lock, wait, wait_for},
};

/// The maximum number of messages handled concurrently. Further messages are queued.
const THREADS_MAX: usize = 1000;

type Job = Box<dyn FnOnce() + Send>;

/// A thread pool. Clones share the same threads.
#[derive(Clone, Default)]
pub(crate) struct Workers {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signaled when a job is queued.
    work: Condvar,
    /// Signaled when a thread becomes idle.
    idle: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    idle: usize,
    /// The jobs held back until the initial job completes. `None` unless that job is running.
    held: Option<Vec<Job>>,
}

impl Workers {
    /// Runs `job` on a pool thread. The job starts immediately unless the thread limit is reached.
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
                // The job stays queued until an existing thread is free.
                lock(&self.shared.state).threads -= 1;
            }
        }
    }

    /// Runs `job` on a pool thread, and holds back all later jobs until it completes.
    pub(crate) fn begin_with(&self, job: impl FnOnce() + Send + 'static) {
        let workers = self.clone();
        let (begin, begun) = mpsc::channel();
        self.push(move || {
            // Wait until the caller has set `held`, or the held jobs would never be released.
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
                self.shared.idle.notify_all();
                state = wait(&self.shared.work, state);
                state.idle -= 1;
            }
        }
    }

    /// Waits up to `timeout` for all jobs to complete.
    pub(crate) fn finish(&self, timeout: Duration) {
        let end = Instant::now() + timeout;
        let mut state = lock(&self.shared.state);
        while state.idle < state.threads || !state.jobs.is_empty() {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            state = wait_for(&self.shared.idle, state, left);
        }
    }
}
