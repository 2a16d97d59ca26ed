//! The queue through which the main loop passes the jobs of one node to the writer or to the applier.
//!
//! `tests/models/threads/` tries every order in which threads can execute this.

use std::collections::VecDeque;

use crate::env::sync::Mutex;

/// The jobs of one node. The queue is **scheduled** from its first job until a thread has executed all of
/// them. It is scheduled only once at a time, so jobs are executed in order, although any thread may do so.
pub(crate) struct JobQueue<J>(Mutex<State<J>>);

struct State<J> {
    jobs: VecDeque<J>,
    is_scheduled: bool,
    is_closed: bool,
    is_abandoned: bool,
}

/// What a thread must do after it has executed some jobs of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    /// Schedule the queue again, because it has more work.
    Again,
    /// Nothing. The next job schedules the queue.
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

    /// Announces that no more jobs will come. Returns whether the caller must schedule the queue.
    #[must_use]
    pub(crate) fn close(&self) -> bool {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.schedule()
    }

    /// Takes the waiting jobs. All later ones are dropped, because they must not be executed without these.
    pub(crate) fn abandon(&self) -> VecDeque<J> {
        let mut state = self.0.lock();
        state.is_abandoned = true;
        std::mem::take(&mut state.jobs)
    }

    /// Calls `access` with the waiting jobs. It may remove some.
    pub(crate) fn with_jobs<T>(&self, access: impl FnOnce(&mut VecDeque<J>) -> T) -> T {
        access(&mut self.0.lock().jobs)
    }

    /// Ends a run of a scheduled queue. `has_backlog` says whether a job that was removed is not finished
    /// yet.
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
