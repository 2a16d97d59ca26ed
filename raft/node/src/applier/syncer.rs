//! Makes a state machine's commits durable in the background while it keeps applying commands.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::activity::Activity;
use crate::{
    StateError, SyncFn,
    env::thread_role::THREAD_ROLE,
    error::{Component, StopReason},
    report::Reporter,
    util::{
        blocking_pool::BlockingPool,
        latch::{Latch, LatchGuard},
    },
};

/// Runs one state machine's syncs on a thread pool. Dropping the syncer waits for the last sync.
pub(crate) struct Syncer {
    pool: Arc<BlockingPool>,
    report: Reporter<()>,
    pub(super) latest: Option<Arc<SyncEnd>>,
}

/// Lets threads wait for a sync to complete.
pub(super) struct SyncEnd {
    ended: Latch,
    failure: OnceLock<StopReason>,
}

impl Syncer {
    pub(crate) fn new(pool: Arc<BlockingPool>, report: Reporter<()>) -> Self {
        Self { pool, report, latest: None }
    }

    /// Starts a sync. The previous sync must have completed. Fails if no thread can be spawned.
    pub(super) fn begin(&mut self, sync: SyncFn, activity: Arc<Activity>) -> io::Result<()> {
        let (running, ended) = LatchGuard::new();
        let end = Arc::new(SyncEnd { ended, failure: OnceLock::new() });
        self.latest = Some(Arc::clone(&end));
        let report = Arc::clone(&self.report);
        self.pool.run(Box::new(move || {
            // Take the applier's role, so that waiting on the node from `sync` is detected as a deadlock: the
            // applier may itself be waiting for this thread.
            THREAD_ROLE.set(activity.role());
            let result = match activity.during_sync(|| catch_unwind(AssertUnwindSafe(sync))) {
                Ok(result) => result.map_err(|error| StateError::new(error).into()),
                Err(panic) => Err(StopReason::panicked(Component::StateMachine, &*panic)),
            };
            if let Err(reason) = &result {
                end.failure.get_or_init(|| reason.clone());
            }
            drop(running);
            report(result);
        }))?;
        Ok(())
    }

    /// Waits for the latest sync, and returns its result.
    pub(super) fn wait(&self) -> Result<(), StopReason> {
        self.latest.as_deref().map_or(Ok(()), SyncEnd::wait)
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        let _reported = self.wait();
    }
}

impl SyncEnd {
    pub(super) fn wait(&self) -> Result<(), StopReason> {
        self.ended.wait(Duration::MAX);
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}
