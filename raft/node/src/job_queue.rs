//! The queue through which the main loop passes the jobs of one node to the writer or to the applier.
//!
//! The model tests in `tests/models/threads/` explore every thread interleaving of this code.

use std::collections::VecDeque;

use crate::env::sync::Mutex;

/// One node's job queue. The queue is **scheduled** from the first push until a thread has drained it. It is
/// never scheduled twice concurrently, so jobs run in order even though any thread may run them.
pub(crate) struct JobQueue<J>(Mutex<State<J>>);

struct State<J> {
    jobs: VecDeque<J>,
    is_scheduled: bool,
    is_closed: bool,
    is_abandoned: bool,
}

/// A worker thread's next action after running jobs from a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    /// Schedule the queue again, because it has more work.
    Again,
    /// Do nothing. The next push schedules the queue.
    Idle,
    /// Drop the storage or the state machine, because the queue is closed and empty.
    End,
}

impl<J> State<J> {
    /// Marks the queue as scheduled. Returns whether it was idle.
    fn schedule(&mut self) -> bool {
        let was_idle = !self.is_scheduled;
        self.is_scheduled = true;
        was_idle
    }
}

impl<J> JobQueue<J> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State {
            jobs: VecDeque::new(),
            is_scheduled: false,
            is_closed: false,
            is_abandoned: false,
        }))
    }

    /// Adds jobs. Returns whether the caller must schedule the queue.
    #[must_use]
    pub(crate) fn push(&self, jobs: &mut Vec<J>) -> bool {
        if jobs.is_empty() {
            return false;
        }
        let mut state = self.0.lock();
        if state.is_abandoned {
            drop(state);
            jobs.clear();
            return false;
        }
        state.jobs.extend(jobs.drain(..));
        state.schedule()
    }

    /// Signals that no more jobs will be pushed. Returns whether the caller must schedule the queue.
    #[must_use]
    pub(crate) fn close(&self) -> bool {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.schedule()
    }

    /// Takes the queued jobs. Jobs pushed later are dropped, because they must not run without their
    /// predecessors.
    pub(crate) fn abandon(&self) -> VecDeque<J> {
        let mut state = self.0.lock();
        state.is_abandoned = true;
        std::mem::take(&mut state.jobs)
    }

    /// Calls `access` with the queued jobs, which it may remove.
    pub(crate) fn with_jobs<T>(&self, access: impl FnOnce(&mut VecDeque<J>) -> T) -> T {
        access(&mut self.0.lock().jobs)
    }

    /// Finishes a run of a scheduled queue. `has_backlog` indicates whether a dequeued job is still
    /// unfinished.
    pub(crate) fn end_run(&self, has_backlog: bool) -> Next {
        let mut state = self.0.lock();
        state.is_scheduled = has_backlog || !state.jobs.is_empty();
        match (state.is_scheduled, state.is_closed) {
            (true, _) => Next::Again,
            (false, false) => Next::Idle,
            (false, true) => Next::End,
        }
    }
}
