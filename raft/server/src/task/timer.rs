//! Timers for futures, without an async runtime. One thread wakes all tasks of the process whose pauses have
//! ended.
//!
//! The crate `futures-timer` does the same, but it is hardly maintained any more, and panics if the system
//! cannot create a thread.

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

/// A future that completes when the pause has ended.
pub(crate) struct Sleep {
    end: End,
    /// The timer that has the waker of this pause.
    timer: Option<Arc<Timer>>,
}

/// The thread ends after this time without a pause.
const IDLE: Duration = Duration::from_millis(100);

/// The end of a pause, and a unique number.
type End = (Instant, u64);

static TIMER: PerProcess<Timer> = PerProcess::new();

#[derive(Default)]
struct Timer {
    state: Mutex<TimerState>,
    /// Notified when a pause begins that ends before all others, and when the last one is dropped.
    sooner: IdleThreads,
}

#[derive(Default)]
struct TimerState {
    /// The task to wake at the end of each pause.
    tasks: BTreeMap<End, Waker>,
    /// Whether the thread is running. It ends when there are no tasks to wake.
    is_running: bool,
}

/// Calls `wake` after `length`.
pub(crate) fn wake_after(length: Duration, wake: impl Fn() + Send + Sync + 'static) {
    TIMER.get().wake_at(sleep(length).end, super::waker_of(wake));
}

/// Begins a pause.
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
        // A waker may own a task with another pause.
        drop(state);
    }
}

impl Timer {
    fn wake_at(self: &Arc<Self>, end: End, task: Waker) {
        // Is declared first, so that it is dropped after the lock was released.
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
            // The system cannot create a thread. Wake the task at once. It checks the time and comes back
            // here, until the pause has ended or a thread can be created.
            let task = state.tasks.remove(&end);
            drop(state);
            if let Some(task) = task {
                task.wake();
            }
        }
    }

    /// Wakes tasks until there is none left.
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
