//! Writes snapshots on background threads while the state machine keeps applying commands.

mod cancellation;
mod streamed;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use self::{cancellation::cancellable, streamed::streamed};
use crate::{
    consensus::{EntryId, Membership, Snapshot, SnapshotSaver, StorageError, WriteSnapshotFn},
    env::sync::Mutex,
    error::{Component, StopReason},
    report::Reporter,
    util::{blocking_pool::BlockingPool, latch::LatchGuard, panics::panic_message},
};

/// Saves snapshots. Only one task uses it at a time.
pub(crate) type SharedSaver = Arc<Mutex<Box<dyn SnapshotSaver>>>;

/// The metadata and destination of a planned snapshot.
pub(crate) struct SnapshotPlan {
    pub(crate) last: EntryId,
    pub(crate) membership: Membership,
    /// Saves the snapshot. `None` for a snapshot that is only [sent to a follower](mod@streamed).
    pub(crate) saver: Option<SharedSaver>,
}

/// A task that creates and saves a snapshot. May be slow, so [run](Self::run) it outside the main loop.
pub(crate) struct SnapshotTask {
    pub(crate) plan: SnapshotPlan,
    pub(crate) write: WriteSnapshotFn,
}

/// The result of a [`SnapshotTask`].
pub(crate) struct SnapshotMade {
    pub(crate) result: Result<Snapshot, String>,
    /// Whether the snapshot is an unsaved copy to send to a follower.
    pub(crate) is_copy: bool,
}

/// Runs one node's snapshot tasks on a thread pool.
pub(crate) struct Snapshotter {
    pub(crate) pool: Arc<BlockingPool>,
    report: Reporter<SnapshotMade>,
    /// The latest task's number in the pool, and the flag that cancels the task if it is already running.
    pub(crate) latest: Option<(u64, Arc<AtomicBool>)>,
    /// Each task holds a reference, so that the node's owner can wait for the task to finish.
    alive: Arc<LatchGuard>,
}

impl Snapshotter {
    pub(crate) fn new(pool: Arc<BlockingPool>, report: Reporter<SnapshotMade>, alive: LatchGuard) -> Self {
        Self { pool, report, latest: None, alive: Arc::new(alive) }
    }

    /// Starts a task. The previous task must have finished.
    pub(crate) fn begin(&mut self, task: SnapshotTask) {
        let report = Arc::clone(&self.report);
        let alive = Arc::clone(&self.alive);
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let is_task_cancelled = Arc::clone(&is_cancelled);
        let started = self.pool.run(Box::new(move || {
            report(task.run(is_task_cancelled));
            drop(alive);
        }));
        match started {
            Ok(number) => self.latest = Some((number, is_cancelled)),
            Err(error) => (self.report)(Ok(SnapshotMade { result: Err(error.to_string()), is_copy: false })),
        }
    }

    /// Cancels the latest task unless it has finished.
    pub(crate) fn cancel(&self) {
        if let Some((number, is_cancelled)) = &self.latest {
            is_cancelled.store(true, Ordering::Relaxed);
            self.pool.cancel(*number);
        }
    }
}

impl SnapshotTask {
    /// Creates and saves the snapshot, blocking on the state machine and the disk. Setting `is_cancelled`
    /// makes it fail promptly.
    ///
    /// # Errors
    /// Returns a [`StopReason`] if the storage fails. An error or panic while the state is being written only
    /// leaves an incomplete snapshot, so it is reported in [`SnapshotMade`] instead.
    pub(crate) fn run(self, is_cancelled: Arc<AtomicBool>) -> Result<SnapshotMade, StopReason> {
        let SnapshotPlan { last, membership, saver } = self.plan;
        let is_copy = saver.is_none();
        let is_incomplete = Arc::new(AtomicBool::new(false));
        let write = cancellable(self.write, is_cancelled, Arc::clone(&is_incomplete));
        let made = catch_unwind(AssertUnwindSafe(|| match saver {
            Some(saver) => saver.lock().save(last, membership, write),
            None => Ok(Snapshot { last, membership, data: streamed(write)? }),
        }));
        let is_of_storage = !is_copy && !is_incomplete.load(Ordering::Relaxed);
        let result = match made {
            Ok(Err(error)) if is_of_storage && error.is_fatal() => return Err(error.into()),
            Err(panic) if is_of_storage => return Err(StopReason::panicked(Component::Storage, &*panic)),
            // Report only the cause, because the `Io` message would blame the log.
            Ok(Err(StorageError::Io(cause) | StorageError::SnapshotNotSaved(cause))) => {
                Err(cause.to_string())
            }
            Ok(saved) => saved.map_err(|error| error.to_string()),
            Err(panic) => Err(format!("the state machine panicked: {}", panic_message(&*panic))),
        };
        Ok(SnapshotMade { result, is_copy })
    }
}
