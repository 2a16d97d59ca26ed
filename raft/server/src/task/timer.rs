//! Timers for futures, without an async runtime. One thread per process wakes tasks when their deadlines
//! pass.
//!
//! A process may reach its thread limit at any time, so a [`TimerGuard`] keeps the thread from exiting. If the
//! thread cannot be spawned at all, timers stay registered, and waiting futures [retry the spawn](retry_spawn).
//!
//! The `futures-timer` crate does the same, but it is barely maintained and panics if it cannot spawn a
//! thread.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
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

/// Keeps the timer thread running, so that setting a timer does not depend on spawning a thread.
pub(crate) struct TimerGuard(Arc<Timer>);

/// Without a [`TimerGuard`], the timer thread exits after being idle for this long.
const IDLE: Duration = Duration::from_millis(100);

/// A deadline and a unique tie-breaker.
type End = (Instant, u64);

static TIMER: PerProcess<Timer> = PerProcess::new();

/// Whether spawning the timer thread has ever failed. Until then, [`retry_spawn`] takes no lock.
static HAS_SPAWN_FAILED: AtomicBool = AtomicBool::new(false);

#[derive(Default)]
struct Timer {
    state: Mutex<TimerState>,
    /// Notified when a new earliest deadline is added, and when the last deadline or guard is removed.
    sooner: IdleThreads,
}

#[derive(Default)]
struct TimerState {
    /// The task to wake at each deadline.
    tasks: BTreeMap<End, Waker>,
    /// The number of [`TimerGuard`]s.
    guards: usize,
    /// Whether the timer thread is running. It exits when there are neither tasks nor guards.
    is_running: bool,
}

impl TimerState {
    fn needs_thread(&self) -> bool {
        !self.tasks.is_empty() || self.guards > 0
    }
}

impl TimerGuard {
    pub(crate) fn new() -> Self {
        let timer = TIMER.get();
        let mut state = timer.state.lock();
        state.guards += 1;
        timer.spawn_if_needed(&mut state);
        drop(state);
        Self(timer)
    }
}

impl Drop for TimerGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.guards -= 1;
        if !state.needs_thread() {
            self.0.sooner.notify_one();
        }
    }
}

/// Spawns the timer thread if it is needed and an earlier attempt has failed. Returns `false` if that fails
/// again, in which case no timer fires, and a future must fall back to busy polling.
pub(crate) fn retry_spawn() -> bool {
    if !HAS_SPAWN_FAILED.load(Ordering::Relaxed) {
        return true;
    }
    let timer = TIMER.get();
    let mut state = timer.state.lock();
    timer.spawn_if_needed(&mut state);
    state.is_running || !state.needs_thread()
}

/// Returns a future that completes after `length`.
pub(crate) fn sleep(length: Duration) -> Sleep {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let end = (Instant::now() + length.min(WAIT_MAX), NUMBER.fetch_add(1, Ordering::Relaxed));
    Sleep { end, timer: None }
}

impl Sleep {
    /// Calls `callback` on the timer thread at the deadline, and never earlier. For callers that have no task
    /// that could await the future.
    pub(crate) fn on_done(self, callback: impl Fn() + Send + Sync + 'static) {
        TIMER.get().wake_at(self.end, super::waker_of(callback));
    }

    /// Like [`on_done`](Self::on_done), but dropping the result cancels the timer.
    #[must_use]
    pub(crate) fn on_done_unless_dropped(mut self, callback: impl Fn() + Send + Sync + 'static) -> Self {
        self.timer.get_or_insert_with(|| TIMER.get()).wake_at(self.end, super::waker_of(callback));
        self
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.end.0 <= Instant::now() {
            return Poll::Ready(());
        }
        let end = self.end;
        self.timer.get_or_insert_with(|| TIMER.get()).wake_at(end, context.waker().clone());
        if !retry_spawn() {
            context.waker().wake_by_ref();
        }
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
        self.spawn_if_needed(&mut state);
    }

    fn spawn_if_needed(self: &Arc<Self>, state: &mut TimerState) {
        if state.is_running || !state.needs_thread() {
            return;
        }
        let own = Arc::clone(self);
        state.is_running = thread::spawn("quorate-timer", move || own.run()).is_ok();
        if !state.is_running {
            HAS_SPAWN_FAILED.store(true, Ordering::Relaxed);
        }
    }

    /// Wakes tasks at their deadlines until neither tasks nor guards are left.
    fn run(&self) {
        let mut state = self.state.lock();
        while state.needs_thread() {
            let Some((&end, _)) = state.tasks.first_key_value() else {
                let is_idle = |state: &TimerState| state.tasks.is_empty() && state.guards > 0;
                self.sooner.wait_while_for(&mut state, is_idle, WAIT_MAX);
                continue;
            };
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
