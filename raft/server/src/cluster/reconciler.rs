//! The reconciler, a thread that runs the loops of the controllers.
//!
//! Each loop is a task, so one that waits for another server delays no other. Only this server's disk blocks the
//! thread. The start or stop of a replica runs code of the user, so other threads do that.

use std::{pin::Pin, time::Duration};

use crate::{
    env::monotonic_time,
    group::GroupId,
    task::{Sleep, TaskSet, any, block_on, sleep, until},
};

/// The interval at which the reconciler checks whether there is work to do.
const INTERVAL: Duration = Duration::from_millis(100);

/// The loop of a controller.
pub(crate) type Loop<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Runs the loops on this thread until one of them ends.
pub(crate) fn run(loops: Vec<Loop<'_>>) {
    block_on(any(loops, |()| true));
}

/// Returns a loop that runs `task` once, and never ends.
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

/// Runs the tasks of some groups until the next [`tick`]. Returns the results of those that finish.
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
