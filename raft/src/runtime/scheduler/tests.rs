//! Tests of the threads of a pool. `tests/exploration/threads/scheduler.rs` tries every order of their steps.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use super::{HELD_CALLS, LoopWaker, Pool, RunState, Runnable, Ticks, Workers, worker::Own};
use crate::util::deferred::DeferScope;

/// A loop that only counts its runs, and always postpones some work.
struct Counting {
    pool: Arc<Pool>,
    calls: RunState,
    ticks: Ticks,
    runs: AtomicUsize,
    idle_runs: AtomicUsize,
}

impl Counting {
    fn new(workers: &Workers) -> Arc<Self> {
        let (calls, ticks, pool) = (RunState::default(), Ticks::default(), Arc::clone(workers.pool()));
        Arc::new(Self { pool, calls, ticks, runs: AtomicUsize::new(0), idle_runs: AtomicUsize::new(0) })
    }

    fn waker(self: &Arc<Self>) -> LoopWaker {
        LoopWaker::of(Arc::clone(self) as _)
    }
}

impl Runnable for Counting {
    fn calls(&self) -> &RunState {
        &self.calls
    }

    fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    fn ticks(&self) -> &Ticks {
        &self.ticks
    }

    fn run(&self, is_due: bool) -> bool {
        let runs = if is_due { &self.idle_runs } else { &self.runs };
        runs.fetch_add(1, Ordering::Relaxed);
        !is_due
    }
}

#[test]
fn loops_that_a_thread_calls_in_several_steps_run_after_the_last_one() {
    let workers = [1, 2].map(|count| Workers::new(count).unwrap());
    let loops = [&workers[0], &workers[0], &workers[1]].map(Counting::new);
    let steps = DeferScope::new();
    for called in &loops {
        steps.begin(true);
        called.waker().call();
    }
    assert_eq!(HELD_CALLS.with_borrow(Vec::len), loops.len());
    drop(steps);
    // Each loop runs once because of the call, and once more for its postponed work.
    for called in &loops {
        while called.idle_runs.load(Ordering::Relaxed) == 0 {
            thread::yield_now();
        }
        assert_eq!(called.runs.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn a_worker_that_is_never_idle_does_not_collect_the_same_loop_for_ever() {
    let workers = Workers::new(1).unwrap();
    let loops = [Counting::new(&workers), Counting::new(&workers)];
    let mut own = Own::new(workers.pool());
    for number in 0..1_000 {
        own.remember(Arc::clone(&loops[number % 2]) as _);
    }
    assert!(own.postponing.len() < 10);
}
