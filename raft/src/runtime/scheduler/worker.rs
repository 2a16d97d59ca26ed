//! The threads of a pool, and the order in which each of them runs main loops.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{LoopWaker, Pool, Ran, Runnable};
use crate::{env::thread, runtime::clock::Clock as _, util::deferred::DeferScope};

/// The time for which an idle worker looks for work before it sleeps. It is a few times as long as it takes to put a
/// thread to sleep and wake it.
const LOOK: Duration = Duration::from_micros(30);
/// If a yield takes longer than this, another program has used the processor meanwhile.
const LONG: Duration = Duration::from_millis(1);
/// The time for which a worker then does not yield. On a busy machine, the operating system lets a yielding thread wait
/// behind other programs, but runs a woken thread soon.
const PAUSE: Duration = Duration::from_secs(1);
/// If a run of a loop took longer than this, the worker wakes another one for the loops that are waiting.
const WORTH_WAKING: Duration = Duration::from_micros(20);
/// The maximum time for which loops postpone their work. Within it, a client that has got its response usually sends the
/// next command.
const POSTPONED: Duration = Duration::from_millis(1);
/// If a worker has run this number of loops in a row, it looks for another one before it sends their messages.
const MANY: u32 = 4;

/// A worker, as other threads see it.
pub(super) struct Worker {
    pub(super) number: usize,
    /// The tick in which the worker began to run its current loop, or [`IDLE`], or [`REPLACED`].
    pub(super) began: AtomicU64,
}

pub(super) const IDLE: u64 = 0;
/// The worker was stuck in a loop, and another one has replaced it. It ends when that loop returns.
pub(super) const REPLACED: u64 = u64::MAX;

/// A worker, as its own thread sees it.
pub(super) struct Own<'a> {
    pool: &'a Pool,
    steps: DeferScope,
    /// Loops that have postponed some work. Some may be in it several times.
    pub(super) postponing: Vec<Arc<dyn Runnable>>,
    /// When these loops must do their postponed work.
    until: Duration,
    /// Loops that must do their postponed work now.
    due: Vec<Arc<dyn Runnable>>,
    /// The time at which the thread has last looked at the clock.
    now: Duration,
    /// The number of loops that the thread has run since it last had nothing to do.
    in_a_row: u32,
    /// The thread does not yield before this time.
    yields_at: Duration,
}

impl Worker {
    /// Runs loops until the pool is closed, or until another worker replaces this one.
    pub(super) fn work(pool: &Pool, number: usize) {
        let worker = Arc::new(Self { number, began: AtomicU64::new(IDLE) });
        pool.workers.lock().push(Arc::clone(&worker));
        let mut own = Own::new(pool);
        while let Some((runnable, is_due)) = own.next() {
            worker.began.store(pool.beat.load(Ordering::Relaxed), Ordering::Relaxed);
            own.run(runnable, is_due);
            if worker.began.swap(IDLE, Ordering::Relaxed) == REPLACED {
                break;
            }
        }
        pool.workers.lock().retain(|other| !Arc::ptr_eq(other, &worker));
        own.leave();
    }
}

impl<'a> Own<'a> {
    pub(super) fn new(pool: &'a Pool) -> Self {
        let (postponing, due, now) = (Vec::new(), Vec::new(), pool.clock.now());
        Self { pool, steps: DeferScope::new(), postponing, until: now, due, now, in_a_row: 0, yields_at: now }
    }

    /// Runs a loop. If that takes long, another worker is woken for the waiting loops.
    fn run(&mut self, runnable: Arc<dyn Runnable>, is_due: bool) {
        let pool = self.pool;
        self.steps.begin(self.has_more());
        if pool.run(&runnable, is_due) == Ran::LeavesSomething {
            self.remember(runnable);
        }
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.steps.end(self.has_more() || self.in_a_row >= MANY);
        let begin = std::mem::replace(&mut self.now, pool.clock.now());
        if pool.queue.has_some() && self.now.saturating_sub(begin) > WORTH_WAKING {
            pool.queue.share();
        }
    }

    fn has_more(&self) -> bool {
        self.pool.queue.has_some() || !self.due.is_empty()
    }

    /// Records that a loop has postponed some work.
    pub(super) fn remember(&mut self, runnable: Arc<dyn Runnable>) {
        if self.postponing.is_empty() {
            self.until = self.now + POSTPONED;
        }
        if self.postponing.len() == self.postponing.capacity() {
            // A busy loop is added again and again.
            let mut seen = BTreeSet::new();
            self.postponing.retain(|known| seen.insert(Arc::as_ptr(known).addr()));
        }
        self.postponing.push(runnable);
    }

    /// Returns the next loop to run, and whether it must do its postponed work. Sleeps if there is nothing to do.
    /// Returns `None` when the pool is closed.
    fn next(&mut self) -> Option<(Arc<dyn Runnable>, bool)> {
        if self.in_a_row >= MANY && !self.has_more() {
            // Many groups are busy, so others probably have something to send soon.
            self.yield_once();
        }
        // Take turns, so that neither kind of work has to wait for the other.
        if self.in_a_row.is_multiple_of(2)
            && let Some(runnable) = self.next_due()
        {
            return Some((runnable, true));
        }
        if let Some(runnable) = self.pool.queue.pop_or_look() {
            return Some((runnable, false));
        }
        self.steps.execute();
        self.in_a_row = 0;
        self.poll_for_work();
        loop {
            if let Some(runnable) = self.next_due() {
                self.pool.queue.stop_looking();
                return Some((runnable, true));
            }
            let timeout =
                if self.postponing.is_empty() { Duration::MAX } else { self.until.saturating_sub(self.now) };
            let next = self.pool.queue.pop(timeout);
            self.now = self.pool.clock.now();
            if let Ok(next) = next {
                return next.map(|runnable| (runnable, false));
            }
        }
    }

    /// Returns the next loop that must do its postponed work now.
    fn next_due(&mut self) -> Option<Arc<dyn Runnable>> {
        if self.due.is_empty() && self.now >= self.until {
            std::mem::swap(&mut self.postponing, &mut self.due);
        }
        // A loop that was called anyway will postpone its work again, if that is still necessary.
        std::iter::from_fn(|| self.due.pop()).find(|runnable| runnable.calls().call())
    }

    /// Yields the processor to other threads for a moment, because one of them may call a loop.
    fn poll_for_work(&mut self) {
        self.now = self.pool.clock.now();
        let end = self.now + LOOK;
        while !self.pool.queue.has_some() && self.now < end && self.yield_once() {}
    }

    /// Yields the processor once, unless that has recently taken long. Returns whether it did.
    fn yield_once(&mut self) -> bool {
        if self.now < self.yields_at {
            return false;
        }
        thread::yield_now();
        let before = std::mem::replace(&mut self.now, self.pool.clock.now());
        if self.now.saturating_sub(before) >= LONG {
            self.yields_at = self.now + PAUSE;
        }
        true
    }

    /// Leaves the postponed work to another worker.
    fn leave(self) {
        drop(self.steps);
        self.postponing.into_iter().chain(self.due).for_each(|runnable| LoopWaker(Some(runnable)).call());
        if self.pool.queue.has_some() {
            self.pool.queue.share();
        }
    }
}
