//! Lets a loop's thread call a state machine itself, instead of waking an applier and going to sleep.
//!
//! Two threads take turns running a loop. Before the running thread calls the state machine, it **leaves** the loop:
//! it stores the loop's state in the [`Relay`], with a deadline. The deadline is the loop's next timer, but at most
//! [`AWAY_MAX`] away. If the call returns in time, the same thread takes the loop back. Otherwise the other thread,
//! the **standby**, takes the loop over, and the first thread becomes the standby once its call returns. A slow or
//! hung call therefore delays no timer, and delays an event by at most `AWAY_MAX`, apart from the time that the
//! standby waits for a CPU.
//!
//! | when the standby wakes up | what it does |
//! |---|---|
//! | the deadline has not passed | sleeps until the deadline |
//! | the deadline has passed, and the loop is still in the relay | takes the loop over |
//! | the deadline has passed, but the other thread has taken the loop back | sleeps until that thread leaves the loop again |
//!
//! The loop can only guess from earlier calls that the next one will be quick, so it [backs off](GuessBackoff) after
//! a wrong guess. Otherwise, some workloads would make it guess wrong again and again. For example, quick commands
//! may alternate with slow queries. Or a callback may wait for another node of the same loop, which is quick on an
//! applier's thread, but slow while no thread runs the loop.
//!
//! The model tests in `tests/models/threads/` explore the thread interleavings of this code.

use std::time::Duration;

use super::backoff::GuessBackoff;
use crate::env::{
    Instant,
    sync::{Condvar, Mutex},
};

/// How long a loop may be left at most. While the loop is busy, its standby wakes up at least this often.
pub(crate) const AWAY_MAX: Duration = Duration::from_millis(2);

/// This many right guesses save about as much time as a wrong one can cost.
const BREAK_EVEN: u32 = 256;

/// Passes a loop between its two threads.
pub(crate) struct Relay<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    /// The loop, while no thread runs it.
    left: Option<T>,
    /// When the standby must take the loop, if it is still here.
    due: Instant,
    /// When the standby wakes up by itself, if it does.
    alarm: Option<Instant>,
    has_standby: bool,
    is_closed: bool,
    backoff: GuessBackoff,
}

impl<T> Relay<T> {
    pub(crate) fn new() -> Self {
        let state = State {
            left: None,
            due: Instant::now(),
            alarm: None,
            has_standby: false,
            is_closed: false,
            backoff: GuessBackoff::new(BREAK_EVEN),
        };
        Self { state: Mutex::new(state), changed: Condvar::default() }
    }

    /// Returns whether the loop's thread may leave for its next task. A standby stays until that thread has left.
    pub(crate) fn may_leave(&self) -> bool {
        let mut state = self.state.lock();
        state.has_standby && state.backoff.allows_guess()
    }

    /// Leaves the loop until `due` at the latest, and runs `work`, which returns whether it was quick. Returns the loop once
    /// it is this thread's turn again, or `None` if the loop has ended.
    pub(crate) fn leave(&self, main_loop: T, due: Instant, work: impl FnOnce() -> bool) -> Option<T> {
        let mut state = self.state.lock();
        state.left = Some(main_loop);
        state.due = due;
        let is_alarm_late = state.alarm.is_none_or(|alarm| alarm > due);
        if is_alarm_late {
            state.alarm = Some(due);
        }
        drop(state);
        if is_alarm_late {
            self.changed.notify_all();
        }

        let was_quick = work();

        let mut state = self.state.lock();
        state.backoff.record(was_quick);
        let main_loop = state.left.take();
        drop(state);
        main_loop.or_else(|| self.stand_by())
    }

    /// Sleeps until the loop needs this thread. Returns `None` once the loop has ended.
    pub(crate) fn stand_by(&self) -> Option<T> {
        let mut state = self.state.lock();
        state.has_standby = true;
        while !state.is_closed {
            let time_left = state.due - Instant::now();
            if !time_left.is_zero() {
                // Keep the alarm even if the loop's thread is back, so that it can leave again without a wakeup.
                state.alarm = Some(state.due);
                self.changed.wait_for(&mut state, time_left);
            } else if state.left.is_some() {
                state.has_standby = false;
                return state.left.take();
            } else {
                state.alarm = None;
                self.changed.wait(&mut state);
            }
        }
        None
    }

    /// Tells the standby that the loop has ended.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}
