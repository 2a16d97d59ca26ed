//! The reconciler, a thread that runs the loops of the controllers.
//!
//! It polls all loops together, so one that waits for another server delays no other. Only this server's disk
//! blocks it. The start or stop of a replica runs code of the user, so other threads do that.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use crate::{
    env::Instant,
    group::GroupId,
    task::{any, block_on_timeout, until},
};

/// The interval at which the reconciler checks whether there is work to do.
const INTERVAL: Duration = Duration::from_millis(100);

/// The loop of a controller.
pub(crate) type Loop<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Runs the loops on this thread until one of them ends.
pub(crate) fn run(loops: Vec<Loop<'_>>) {
    let mut all = pin!(any(loops, |()| true));
    while block_on_timeout(&mut all, INTERVAL).is_none() {}
}

/// Returns a loop that runs `task` once, and never ends.
pub(crate) async fn once(task: impl Future<Output = ()>) {
    task.await;
    std::future::pending::<()>().await;
}

/// Waits until `check` returns `Some`. This needs no waker, because the thread polls all loops in each
/// [`INTERVAL`].
pub(super) async fn when<T>(mut check: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| check().map_or(Poll::Pending, Poll::Ready)).await
}

/// Waits for `length`, and up to one [`INTERVAL`] longer.
pub(super) async fn pause(length: Duration) {
    let end = Instant::now() + length;
    when(|| (Instant::now() >= end).then_some(())).await;
}

/// Waits for the next [`INTERVAL`].
pub(super) async fn tick() {
    pause(INTERVAL / 2).await;
}

/// Runs the tasks of some groups until the next [`INTERVAL`]. Removes those that end, and returns their
/// results.
pub(super) async fn tick_with<F: Future + Unpin>(
    tasks: &mut BTreeMap<GroupId, F>,
) -> Vec<(GroupId, F::Output)> {
    let mut ended = Vec::new();
    let poll_tasks = poll_fn(|context| {
        tasks.retain(|group, task| {
            Pin::new(task).poll(context).map(|end| ended.push((*group, end))).is_pending()
        });
        Poll::Pending
    });
    until(poll_tasks, tick()).await;
    ended
}
