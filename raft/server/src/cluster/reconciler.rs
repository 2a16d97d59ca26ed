//! The reconciler: a thread that runs the controller loops.
//!
//! Each loop is an async task, so a loop that waits for a peer does not delay the others. Only local disk I/O
//! blocks the thread. Starting or stopping a replica runs application code, so it happens on other threads.

use std::{pin::Pin, time::Duration};

use crate::{
    env::monotonic_time,
    group::GroupId,
    task::{Sleep, TaskSet, any, block_on, sleep, until},
};

/// The interval at which the reconciler checks whether there is work to do.
const INTERVAL: Duration = Duration::from_millis(100);

/// A controller's main loop.
pub(crate) type Loop<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Runs the loops on the current thread until one of them exits.
pub(crate) fn run(loops: Vec<Loop<'_>>) {
    block_on(any(loops, |()| true));
}

/// Returns a loop that runs `task` once and then stays pending forever.
pub(crate) async fn once(task: impl Future<Output = ()>) {
    task.await;
    std::future::pending::<()>().await;
}

/// Calls `check` at each [`tick`] until it returns `Some`.
pub(super) async fn when<T>(mut check: impl FnMut() -> Option<T>) -> T {
    loop {
        if let Some(value) = check() {
            return value;
        }
        tick().await;
    }
}

/// Waits for the next multiple of [`INTERVAL`]. All loops tick together, so that an idle server rarely wakes up.
pub(super) fn tick() -> Sleep {
    let since_last_tick = monotonic_time().subsec_nanos() % INTERVAL.subsec_nanos();
    sleep(INTERVAL - Duration::new(0, since_last_tick))
}

/// Drives per-group tasks until the next [`tick`], and returns the results of those that complete.
pub(super) async fn tick_with<F: Future + Unpin>(
    tasks: &mut TaskSet<GroupId, F>,
) -> Vec<(GroupId, F::Output)> {
    let mut finished = Vec::new();
    let mut next_tick = tick();
    while let Some(result) = until(&mut next_tick, tasks.next()).await {
        finished.push(result);
    }
    finished
}
