//! Assigns main loops that have something to do to the threads that run them.
//!
//! This consists of two parts. They are small enough for a test that tries every possible order of threads:
//!
//! - [`RunState`] records for one loop whether it was called and whether it is running. A loop that is called while it
//!   runs is run once more, so no call is lost.
//! - [`Queue`] contains the loops that were called, and the workers that are idle.

use std::{collections::VecDeque, time::Duration};

use crate::env::{
    Instant,
    sync::{AtomicU8, AtomicUsize, Mutex, MutexGuard, Ordering},
    thread::{Thread, current, park_timeout},
};

/// Whether a loop was called, and whether it is running.
#[derive(Default)]
pub(crate) struct RunState(AtomicU8);

/// The loop was called since its last run began.
const CALLED: u8 = 1;
/// A thread is running the loop.
const RUNS: u8 = 2;

impl RunState {
    /// Records that something was sent to the loop. If this returns `true`, the caller must have the loop run: it must
    /// put the loop into a queue, or [begin](Self::begin) to run it.
    pub(crate) fn call(&self) -> bool {
        // This ordering ensures that the thread that runs the loop next sees what the caller has put into the loop's
        // channels.
        self.0.fetch_or(CALLED, Ordering::AcqRel) == 0
    }

    /// Claims the loop for this thread. Returns `false` if the loop is running already, or was run since it was called.
    pub(crate) fn begin(&self) -> bool {
        self.0.compare_exchange(CALLED, RUNS, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }

    /// Ends a run of the loop. Returns whether it was called meanwhile. If so, the caller must have it run again, as
    /// with [`call`](Self::call).
    pub(crate) fn end(&self) -> bool {
        self.0.fetch_and(!RUNS, Ordering::AcqRel) & CALLED != 0
    }
}

/// Loops that were called, and workers that wait for one.
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    /// The number of waiting loops, readable without the lock.
    length: AtomicUsize,
}

struct State<T> {
    waiting: VecDeque<T>,
    /// Sleeping workers. The one that fell asleep last is at the end.
    parked: Vec<Thread>,
    /// The number of workers that are awake and will check the queue once more before they sleep. While there is one,
    /// no worker needs to be woken.
    looking: usize,
    is_closed: bool,
}

/// No loop was called before the timeout.
#[derive(Debug)]
pub(crate) struct TimedOut;

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        let state = State { waiting: VecDeque::new(), parked: Vec::new(), looking: 0, is_closed: false };
        Self { state: Mutex::new(state), length: AtomicUsize::new(0) }
    }

    /// Adds a loop. Wakes a worker for it, unless one is looking for work already.
    pub(crate) fn push(&self, item: T) {
        let mut state = self.state.lock();
        self.add(&mut state, item);
        wake_one(state);
    }

    /// Adds several loops. Wakes a worker for them, unless one is looking for work already. That worker then wakes others
    /// if these loops take long.
    pub(crate) fn push_all(&self, items: Vec<T>) {
        let mut state = self.state.lock();
        state.waiting.extend(items);
        self.length.store(state.waiting.len(), Ordering::Relaxed);
        wake_one(state);
    }

    /// Adds a loop without waking a worker. The calling thread must take it afterwards, or call [`share`](Self::share).
    pub(crate) fn push_for_own(&self, item: T) {
        self.add(&mut self.state.lock(), item);
    }

    /// Wakes a worker if loops are waiting and no worker is looking for work.
    pub(crate) fn share(&self) {
        let state = self.state.lock();
        if !state.waiting.is_empty() {
            wake_one(state);
        }
    }

    /// Takes the loop that has waited longest. If no loop is waiting, the worker is counted as looking for work until
    /// it calls [`pop`](Self::pop), which it must do soon.
    pub(crate) fn pop_or_look(&self) -> Option<T> {
        let mut state = self.state.lock();
        let item = self.take(&mut state);
        state.looking += usize::from(item.is_none());
        item
    }

    /// Records that a worker has found other work and does not look for more.
    pub(crate) fn stop_looking(&self) {
        let mut state = self.state.lock();
        state.looking -= 1;
        // A loop may have been added without waking a worker, because this one was looking for work.
        if !state.waiting.is_empty() {
            wake_one(state);
        }
    }

    /// Takes the next loop for a worker that is looking for work. Sleeps until there is one, for `timeout` at most.
    /// Returns `None` when the queue is closed and empty.
    ///
    /// # Errors
    /// [`TimedOut`] after that time. The worker is still counted as looking for work.
    pub(crate) fn pop(&self, timeout: Duration) -> Result<Option<T>, TimedOut> {
        let begin = Instant::now();
        loop {
            let mut state = self.state.lock();
            state.looking -= 1;
            let item = self.take(&mut state);
            if item.is_some() || state.is_closed {
                return Ok(item);
            }
            let own = current();
            state.parked.push(own.clone());
            drop(state);
            // Check for spurious wakeups: a thread that wakes a worker also removes it from the list.
            loop {
                let left = timeout.saturating_sub(begin.elapsed());
                park_timeout(left);
                let mut state = self.state.lock();
                let Some(at) = state.parked.iter().position(|thread| thread.id() == own.id()) else { break };
                if left.is_zero() {
                    state.parked.remove(at);
                    state.looking += 1;
                    return Err(TimedOut);
                }
            }
        }
    }

    /// Returns whether loops are waiting, without taking the lock.
    pub(crate) fn has_some(&self) -> bool {
        self.length.load(Ordering::Relaxed) > 0
    }

    /// Closes the queue. Workers end when no more loops are waiting.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let parked = std::mem::take(&mut state.parked);
        state.looking += parked.len();
        drop(state);
        parked.iter().for_each(Thread::unpark);
    }

    fn add(&self, state: &mut State<T>, item: T) {
        state.waiting.push_back(item);
        self.length.store(state.waiting.len(), Ordering::Relaxed);
    }

    fn take(&self, state: &mut State<T>) -> Option<T> {
        let item = state.waiting.pop_front();
        self.length.store(state.waiting.len(), Ordering::Relaxed);
        item
    }
}

/// Wakes a worker, unless one is looking for work already. Chooses the one that fell asleep last, because its data are
/// most likely still in the cache.
fn wake_one<T>(mut state: MutexGuard<'_, State<T>>) {
    if state.looking > 0 {
        return;
    }
    if let Some(thread) = state.parked.pop() {
        state.looking += 1;
        drop(state);
        thread.unpark();
    }
}
