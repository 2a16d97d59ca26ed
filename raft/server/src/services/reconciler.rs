//! The reconciler: a thread that runs the controller loops.
//!
//! Each loop is an async task, so a loop that waits for a peer does not delay the others. Only local disk I/O
//! blocks the thread. Starting or stopping a replica runs application code, so it happens on other threads.

use std::{
    cell::RefCell,
    pin::{Pin, pin},
    time::Duration,
};

use crate::{
    env::Instant,
    group::GroupId,
    task::{TaskSet, any, block_on_timeout, until},
    util::oneshot,
};

/// The interval at which the reconciler checks whether there is work to do.
const INTERVAL: Duration = Duration::from_millis(100);

/// A controller's main loop.
pub(crate) type Loop<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Runs the loops on the current thread until one of them exits. Fires `ticker` every [`INTERVAL`].
pub(crate) fn run(ticker: &Ticker, loops: Vec<Loop<'_>>) {
    let mut all = pin!(any(loops, |()| true));
    while block_on_timeout(&mut all, INTERVAL).is_none() {
        ticker.fire();
    }
}

/// The periodic timer that all loops share.
///
/// The reconciler thread fires the ticker itself, so a tick costs one thread wakeup for all loops. With a
/// [`sleep`](crate::task::sleep) per loop, the timer thread would wake the reconciler once for each loop.
#[derive(Default)]
pub(crate) struct Ticker {
    waiters: RefCell<Vec<oneshot::Sender<()>>>,
}

impl Ticker {
    /// Waits for the next tick.
    pub(crate) async fn tick(&self) {
        let (sender, tick) = oneshot::channel();
        self.waiters.borrow_mut().push(sender);
        tick.await;
    }

    /// Waits for the first tick that is at least `interval` from now.
    pub(crate) async fn tick_after(&self, interval: Duration) {
        let start = Instant::now();
        while start.elapsed() < interval {
            self.tick().await;
        }
    }

    /// Calls `check` now and at each tick, until it returns `Some`.
    pub(crate) async fn when<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            if let Some(value) = check() {
                return value;
            }
            self.tick().await;
        }
    }

    /// Drives per-group tasks until the next tick, and returns the results of those that complete.
    pub(crate) async fn tick_with<F: Future + Unpin>(
        &self,
        tasks: &mut TaskSet<GroupId, F>,
    ) -> Vec<(GroupId, F::Output)> {
        let mut finished = Vec::new();
        let mut next_tick = pin!(self.tick());
        while let Some(result) = until(&mut next_tick, tasks.next()).await {
            finished.push(result);
        }
        finished
    }

    fn fire(&self) {
        for waiter in self.waiters.take() {
            waiter.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, task::Context};

    use super::*;
    use crate::{
        env::{sync::Mutex, thread},
        task::waker_of,
    };

    #[test]
    fn one_tick_wakes_all_waiters_from_the_reconciler_thread() {
        let woken_by = Arc::new(Mutex::new(Vec::new()));
        let record = Arc::clone(&woken_by);
        let waker = waker_of(move || record.lock().push(thread::current().id()));
        let ticker = Ticker::default();
        let mut waiters = [(); 3].map(|()| Box::pin(ticker.tick()));
        for waiter in &mut waiters {
            assert!(waiter.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        }

        run(&ticker, vec![Box::pin(ticker.tick())]);
        assert_eq!(*woken_by.lock(), [thread::current().id(); 3]);
    }
}
