//! Timers for futures, without an async runtime. One thread per process wakes tasks when their deadlines
//! pass.
//!
//! The `futures-timer` crate does the same, but it is barely maintained and panics if it cannot spawn a
//! thread.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use crate::{
    env::{
        Instant, PerProcess, WAIT_MAX,
        sync::{IdleThreads, Mutex, unlocked},
        thread,
    },
    util::panics::call,
};

/// A future that completes at a deadline.
pub(crate) struct Sleep {
    end: End,
    /// The timer with which this future's waker is registered.
    timer: Option<Arc<Timer>>,
}

/// The timer thread exits after being idle for this long.
const IDLE: Duration = Duration::from_millis(100);

/// A deadline and a unique tie-breaker.
type End = (Instant, u64);

static TIMER: PerProcess<Timer> = PerProcess::new();

#[derive(Default)]
struct Timer {
    state: Mutex<TimerState>,
    /// Notified when a new earliest deadline is added, and when the last one is removed.
    sooner: IdleThreads,
}

#[derive(Default)]
struct TimerState {
    /// The task to wake at each deadline.
    tasks: BTreeMap<End, Waker>,
    /// Whether the timer thread is running. It exits when there are no tasks to wake.
    is_running: bool,
}

/// Calls `wake` after `length`.
pub(crate) fn wake_after(length: Duration, wake: impl Fn() + Send + Sync + 'static) {
    TIMER.get().wake_at(sleep(length).end, super::waker_of(wake));
}

/// Returns a future that completes after `length`.
pub(crate) fn sleep(length: Duration) -> Sleep {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let end = (Instant::now() + length.min(WAIT_MAX), NUMBER.fetch_add(1, Ordering::Relaxed));
    Sleep { end, timer: None }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.end.0 <= Instant::now() {
            return Poll::Ready(());
        }
        let end = self.end;
        self.timer.get_or_insert_with(|| TIMER.get()).wake_at(end, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let Some(timer) = &self.timer else { return };
        let mut state = timer.state.lock();
        let task = state.tasks.remove(&self.end);
        if task.is_some() && state.tasks.is_empty() {
            timer.sooner.notify_one();
        }
        // Unlock before dropping the waker, which may own a task with another `Sleep`.
        drop(state);
    }
}

impl Timer {
    fn wake_at(self: &Arc<Self>, end: End, task: Waker) {
        // Declared first, so that it is dropped after the lock is released.
        let _replaced;
        let mut state = self.state.lock();
        _replaced = state.tasks.insert(end, task);
        if state.is_running {
            if state.tasks.first_key_value().is_some_and(|(first, _)| *first == end) {
                self.sooner.notify_one();
            }
            return;
        }
        let own = Arc::clone(self);
        state.is_running = thread::spawn("quorate-timer", move || own.run()).is_ok();
        if !state.is_running {
            // Spawning failed, so fall back to busy polling: wake the task now. It will check the time and
            // come back here until the deadline passes or a thread can be spawned.
            let task = state.tasks.remove(&end);
            drop(state);
            if let Some(task) = task {
                task.wake();
            }
        }
    }

    /// Wakes tasks at their deadlines until none are left.
    fn run(&self) {
        let mut state = self.state.lock();
        while let Some((&end, _)) = state.tasks.first_key_value() {
            if end.0 > Instant::now() {
                let is_next = |state: &TimerState| state.tasks.keys().next() == Some(&end);
                self.sooner.wait_while_for(&mut state, is_next, end.0 - Instant::now());
            } else if let Some(task) = state.tasks.remove(&end) {
                // Release the lock first, because an executor may poll the task in this call.
                unlocked(&mut state, || call(Waker::wake, task));
            }
            self.sooner.wait_while_for(&mut state, |state| state.tasks.is_empty(), IDLE);
        }
        state.is_running = false;
    }
}
