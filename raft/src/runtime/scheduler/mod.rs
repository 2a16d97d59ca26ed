//! A pool of threads that run the main loops of any number of nodes.
//!
//! A loop has no thread of its own. When something is sent to it, the sender [calls](LoopWaker) for a run of the loop. A
//! thread that is awake then runs it: a worker, or a client's thread that would otherwise wait for one. Waking a thread
//! takes 3 to 22 µs, which is longer than most turns of a loop. So a sleeping worker is woken only if no other thread
//! can run the loop soon:
//!
//! - if a loop sends something to other loops in the same process, the same thread runs these next;
//! - an idle worker looks for work for a moment before it sleeps;
//! - if a thread calls many loops one after another, for example because many messages have arrived, it wakes a worker
//!   once for all of them (`deferred.rs`);
//! - a client's thread that waits for each of its commands may run loops meanwhile, if the node allows that
//!   ([`ApplyOn::AnyThread`](super::ApplyOn::AnyThread)). It then also runs the other loops to which these send
//!   something.
//!
//! `run_queue.rs` ensures that no call is lost, `worker.rs` is the body of the threads, and `ticker.rs` is the clock. If a turn takes longer than a tick, another
//! thread replaces the worker that is stuck in it. So a slow state machine of one node does not delay the heartbeats of
//! the others.

mod run_queue;
mod ticker;
mod worker;

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use run_queue::Queue;
pub(super) use run_queue::RunState;
use ticker::TickScheduler;
pub(super) use ticker::Ticks;
use worker::{IDLE, REPLACED, Worker};

use super::clock::{Clock, SystemClock};
use crate::{
    env::{PerProcess, per_thread, sync::Mutex, thread},
    util::deferred::{DeferScope, Work, defer},
};

/// Threads that run the main loops of nodes. Clones refer to the same threads, which end with the last clone and the
/// last node.
///
/// By default, all nodes of a process share one pool, with a thread for each processor.
/// [`Node::start_on`](super::Node::start_on) starts a node on another pool.
#[derive(Clone)]
pub struct Workers {
    owner: Arc<Owner>,
}

/// Ends the threads when it is dropped.
struct Owner(Arc<Pool>);

/// The state that the threads share.
pub(super) struct Pool {
    queue: Queue<Arc<dyn Runnable>>,
    ticker: TickScheduler,
    pub(super) clock: SystemClock,
    /// The number of ticks of the clock so far.
    beat: AtomicU64,
    workers: Mutex<Vec<Arc<Worker>>>,
}

/// The maximum number of loops that a client's thread runs for one command.
const RUNS_OF_A_CLIENT: usize = 32;

/// If a client's thread finds that others use the node too, it leaves this number of its next commands to the workers.
const AVOIDED_AMONG_OTHERS: u32 = 100;

per_thread! {
    /// The number of further commands for which this thread runs no loops.
    static AVOIDS: Cell<u32> = const { Cell::new(0) };
    /// Loops that were called by the loops that this client's thread runs. It runs these next. Other workers do not see
    /// them, because one thread with all data in its cache is faster than two.
    static OWN_CALLS: RefCell<Option<VecDeque<Arc<dyn Runnable>>>> = const { RefCell::new(None) };
    /// Loops that this thread has called, and that will be put into the queue together.
    static HELD_CALLS: RefCell<Vec<Arc<dyn Runnable>>> = const { RefCell::new(Vec::new()) };
    /// Whether this thread is running a loop. Callbacks of clients may then be called on it.
    static RUNS: Cell<bool> = const { Cell::new(false) };
}

/// The result of running a loop.
#[derive(PartialEq, Eq)]
enum Ran {
    /// The loop was called again meanwhile, so it is waiting for another run.
    CalledMeanwhile,
    /// The loop has postponed some work for a moment.
    LeavesSomething,
    /// There is nothing more to do, or another thread has run the loop.
    Done,
}

/// A main loop that any thread can run.
pub(super) trait Runnable: Send + Sync {
    fn calls(&self) -> &RunState;

    fn pool(&self) -> &Arc<Pool>;

    fn ticks(&self) -> &Ticks;

    /// Runs some turns. With `is_due`, also does the work that was postponed. Returns whether such work is left. If
    /// there is more urgent work to do, the loop calls for another run itself.
    fn run(&self, is_due: bool) -> bool;
}

/// Has a main loop run. Clones refer to the same loop.
#[derive(Clone)]
pub(crate) struct LoopWaker(Option<Arc<dyn Runnable>>);

impl LoopWaker {
    /// Does nothing when it is called. For tests, which run the loop themselves.
    #[cfg(test)]
    pub(crate) const NOOP: Self = Self(None);

    pub(super) fn of(runnable: Arc<dyn Runnable>) -> Self {
        Self(Some(runnable))
    }

    /// Has the loop run soon, because something has been sent to it. If this thread is running a loop, it runs this one
    /// afterwards. Otherwise another thread does. If this thread is about to call more loops, a worker is woken once for
    /// all of them.
    pub(super) fn call(&self) {
        let Some(runnable) = self.0.as_ref().filter(|runnable| runnable.calls().call()) else { return };
        let (pool, runnable) = (runnable.pool(), Arc::clone(runnable));
        if RUNS.get() {
            queue_for_own(&pool.queue, runnable);
        } else if defer(pool) {
            HELD_CALLS.with_borrow_mut(|held| held.push(runnable));
        } else {
            pool.queue.push(runnable);
        }
    }

    /// Like [`call`](Self::call), but this thread runs the loop itself, and then the loops that it calls, until
    /// `is_done` returns `true` or there is nothing left to run. It does so only if no other client is active. With
    /// several clients, the workers are faster and treat them more equally.
    pub(super) fn call_and_run(&self, is_done: impl Fn() -> bool) {
        let Some(runnable) = &self.0 else { return };
        let (pool, avoids) = (runnable.pool(), AVOIDS.get());
        AVOIDS.set(avoids.saturating_sub(1));
        if RUNS.get() || avoids > 0 || pool.queue.has_some() || !runnable.calls().call() {
            return self.call();
        }
        OWN_CALLS.set(Some(VecDeque::new()));
        let mut next = Some(Arc::clone(runnable));
        for _ in 0..RUNS_OF_A_CLIENT {
            let Some(runnable) = next else { break };
            if pool.run(&runnable, false) == Ran::CalledMeanwhile {
                // Another thread has called the loop, because this thread only runs one loop at a time.
                AVOIDS.set(AVOIDED_AMONG_OTHERS);
            }
            next = if is_done() { None } else { take_own_call() };
        }
        for left in OWN_CALLS.take().into_iter().flatten() {
            pool.queue.push(left);
        }
    }
}

/// Queues a loop that was called by the loop that this thread is running. This thread runs it next, unless a worker
/// takes it first.
fn queue_for_own(queue: &Queue<Arc<dyn Runnable>>, runnable: Arc<dyn Runnable>) {
    OWN_CALLS.with_borrow_mut(|own| match own {
        Some(own) => own.push_back(runnable),
        None => queue.push_for_own(runnable),
    });
}

fn take_own_call() -> Option<Arc<dyn Runnable>> {
    OWN_CALLS.with_borrow_mut(|own| own.as_mut()?.pop_front())
}

/// Returns whether this thread is running a main loop. It must not wait for a loop then.
pub(crate) fn runs_a_loop() -> bool {
    RUNS.get()
}

/// Marks this thread as one that runs a main loop while it runs `body`, because `body` may call callbacks of clients.
pub(super) fn run_as_a_loop<T>(body: impl FnOnce() -> T) -> T {
    let before = RUNS.replace(true);
    let result = body();
    RUNS.set(before);
    result
}

impl Workers {
    /// Starts a pool with `count` threads, but at least one, and a thread for the clock.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    pub fn new(count: usize) -> io::Result<Self> {
        let pool = Arc::new(Pool {
            queue: Queue::new(),
            ticker: TickScheduler::default(),
            clock: SystemClock::new(),
            beat: AtomicU64::new(1),
            workers: Mutex::default(),
        });
        let workers = Self { owner: Arc::new(Owner(Arc::clone(&pool))) };
        for number in 1..=count.max(1) {
            pool.start_worker(number, None)?;
        }
        thread::Builder::new().name("quorate-clock".to_owned()).spawn(move || pool.run_ticker())?;
        Ok(workers)
    }

    /// Returns the pool that all nodes of the process share by default. It has a thread for each processor. The threads
    /// are started for the first node that needs them.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    pub fn shared() -> io::Result<Self> {
        static SHARED: PerProcess<Mutex<Weak<Owner>>> = PerProcess::new();
        let shared = SHARED.get();
        let mut shared = shared.lock();
        if let Some(owner) = shared.upgrade() {
            return Ok(Self { owner });
        }
        let workers = Self::new(thread::available_parallelism().map_or(1, usize::from))?;
        *shared = Arc::downgrade(&workers.owner);
        Ok(workers)
    }

    pub(super) fn pool(&self) -> &Arc<Pool> {
        &self.owner.0
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.queue.close();
        self.0.ticker.close();
    }
}

impl Pool {
    /// Has this loop called in each tick, for as long as it exists.
    pub(super) fn add(&self, runnable: &Arc<dyn Runnable>, tick: Duration) {
        self.ticker.add(tick, runnable, self.clock.now());
    }

    /// Has this loop called in each tick again, after it has [needed none](Ticks::want).
    pub(super) fn resume(&self, runnable: &Arc<dyn Runnable>, tick: Duration) {
        self.ticker.resume(tick, runnable, self.clock.now());
    }

    /// Starts a worker. If it replaces a stuck worker and that one returns in the meantime, the new worker ends at
    /// once.
    fn start_worker(self: &Arc<Self>, number: usize, replaced: Option<(Arc<Worker>, u64)>) -> io::Result<()> {
        let pool = Arc::clone(self);
        let body = move || {
            if let Some((worker, began)) = replaced
                && worker
                    .began
                    .compare_exchange(began, REPLACED, Ordering::Relaxed, Ordering::Relaxed)
                    .is_err()
            {
                return;
            }
            Worker::work(&pool, number);
        };
        thread::Builder::new().name(format!("quorate-worker-{number}")).spawn(body)?;
        Ok(())
    }

    /// Runs a loop that was called, unless another thread has already run it.
    fn run(&self, runnable: &Arc<dyn Runnable>, is_due: bool) -> Ran {
        if !runnable.calls().begin() {
            return Ran::Done;
        }
        let leaves_something = run_as_a_loop(|| runnable.run(is_due));
        if runnable.calls().end() {
            queue_for_own(&self.queue, Arc::clone(runnable));
            return Ran::CalledMeanwhile;
        }
        if leaves_something { Ran::LeavesSomething } else { Ran::Done }
    }

    /// Calls the loops in their ticks, and replaces workers that are stuck.
    fn run_ticker(self: &Arc<Self>) {
        let steps = DeferScope::new();
        while let Some(due) = self.ticker.wait(&self.clock) {
            let beat = self.beat.fetch_add(1, Ordering::Relaxed) + 1;
            for runnable in due {
                steps.begin(true);
                LoopWaker(Some(runnable)).call();
                steps.end(true);
            }
            steps.execute();
            let workers = self.workers.lock().clone();
            for worker in workers {
                let began = worker.began.load(Ordering::Relaxed);
                if began != IDLE && began != REPLACED && began + 1 < beat {
                    // If no thread can be started, the next tick tries again.
                    let _started = self.start_worker(worker.number, Some((worker, began)));
                }
            }
        }
    }
}

/// Puts the loops that this thread has called into the queue, and wakes a worker for them.
impl Work for Pool {
    fn execute(&self) {
        // Nearly always, all of them belong to this pool.
        let is_own = |runnable: &mut Arc<dyn Runnable>| std::ptr::eq(&raw const **runnable.pool(), self);
        let called = HELD_CALLS.with_borrow_mut(|held| held.extract_if(.., is_own).collect());
        self.queue.push_all(called);
    }
}

#[cfg(test)]
mod tests;
