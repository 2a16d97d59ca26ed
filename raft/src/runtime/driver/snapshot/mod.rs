//! Makes snapshots outside the loop, and has the writer install them.

pub(crate) mod cancellation;
pub(crate) mod checkpoint;
pub(crate) mod compaction;
pub(crate) mod rebuild;
pub(crate) mod streaming;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use slog::debug;

use super::Driver;
use crate::{
    consensus::{EntryId, LogIndex, Membership, Snapshot, SnapshotSaver, SnapshotWriter, StorageError},
    env::sync::Mutex,
    runtime::error::panic_message,
};
use cancellation::Cancellation;
use streaming::streamed;

/// Saves snapshots. Only one task uses it at a time.
pub(super) type SharedSaver = Arc<Mutex<Box<dyn SnapshotSaver>>>;

/// The contents of a planned snapshot, and its purpose.
pub(crate) struct SnapshotPlan {
    pub(crate) last: EntryId,
    pub(super) membership: Membership,
    /// Saves the snapshot. `None` for a snapshot that is only sent to a follower: see [`copies`](streaming).
    pub(super) saver: Option<SharedSaver>,
}

/// A task that makes a snapshot and saves it. [Run](Self::run) it outside the loop, because it may take long.
pub(crate) struct SnapshotTask {
    plan: SnapshotPlan,
    write: SnapshotWriter,
    cancellation: Cancellation,
}

/// The result of a [`SnapshotTask`], for the [`Driver`].
pub(crate) struct SnapshotMade {
    pub(crate) result: Result<Snapshot, String>,
    /// Whether the snapshot was not saved, but is to be sent to a follower.
    pub(crate) is_copy: bool,
}

impl SnapshotPlan {
    /// Returns whether the snapshot is only sent to a follower.
    pub(crate) const fn is_copy(&self) -> bool {
        self.saver.is_none()
    }
}

impl SnapshotTask {
    pub(crate) fn new(plan: SnapshotPlan, write: SnapshotWriter) -> Self {
        Self { plan, write, cancellation: Cancellation::default() }
    }

    /// Returns a handle that can cancel the task while it runs.
    pub(crate) fn cancellation(&self) -> Cancellation {
        self.cancellation.clone()
    }

    /// Makes the snapshot and saves it. This takes as long as the state machine and the disk need. A panic is returned
    /// as an error in the result.
    #[must_use]
    pub(crate) fn run(self) -> SnapshotMade {
        let Self { plan: SnapshotPlan { last, membership, saver }, write, cancellation } = self;
        let (write, is_copy) = (cancellation.guard(write), saver.is_none());
        let make = || match saver {
            Some(saver) => saver.lock().save(last, membership, write).map_err(|error| {
                // The node need not stop, as the text of this error says. The state machine may have caused it too.
                if let StorageError::Io(cause) = &error { cause.to_string() } else { error.to_string() }
            }),
            None => streamed(write)
                .map(|data| Snapshot { last, membership, data })
                .map_err(|error| error.to_string()),
        };
        let result = catch_unwind(AssertUnwindSafe(make))
            .unwrap_or_else(|payload| Err(format!("it panicked: {}", panic_message(&*payload))));
        SnapshotMade { result, is_copy }
    }
}

impl SnapshotMade {
    /// Returns the result of a snapshot that could not be begun.
    pub(crate) fn failed(why: String) -> Self {
        Self { result: Err(why), is_copy: false }
    }
}

impl Driver {
    /// Takes the task to make a snapshot, if one is due. The caller must return its result with
    /// [`on_snapshot_made`](Self::on_snapshot_made). Until then, no other snapshot is begun.
    pub(crate) fn take_snapshot_task(&mut self) -> Option<SnapshotTask> {
        self.snapshot_task.take().map(|task| *task)
    }

    /// Processes a finished snapshot: has the writer install it and compact the log.
    pub(crate) fn on_snapshot_made(&mut self, made: SnapshotMade) {
        if self.rebuild.is_some() {
            return self.on_copy_saved(made.result);
        }
        let snapshot = match made.result {
            Ok(snapshot) => snapshot,
            Err(error) => return self.on_snapshot_failed(&error),
        };
        if made.is_copy {
            self.compaction.on_ended();
            self.copies.put(snapshot);
            return;
        }
        let last = snapshot.last;
        if !self.compaction.is_news(last.index) {
            self.compaction.on_ended();
            debug!(self.logger, "the leader's snapshot is newer than snapshot {last} -> drop it");
            return;
        }
        self.compaction
            .on_snapshot_size(snapshot.data.size(), self.options.overrides.snapshot_expansion_factor);
        let followers = self.raw.status().progress;
        let bytes = snapshot.data.size();
        let (keep, outrun) = self.compaction.entries_to_keep(last.index, bytes, &followers, &self.options);
        if let Some(follower) = outrun {
            self.warn_of_slow_snapshot(follower);
        }
        self.write_unwritten();
        self.write_jobs.push(self.compaction.job(snapshot, keep, &followers, &self.options));
    }

    pub(super) fn on_compacted(&mut self, compacted: Result<LogIndex, StorageError>) {
        self.raw.release_entries(self.compaction.discarded);
        if self.rebuild.is_some() {
            return self.on_copy_installed(compacted.map_err(|error| error.to_string()));
        }
        match compacted {
            Ok(last) => {
                self.compaction.on_ended();
                self.compaction.on_kept(last);
                self.counters.snapshots_made += 1;
                self.on_snapshot_succeeded();
                debug!(self.logger, "snapshot {last} is installed -> the log was compacted");
            }
            // The log has not changed. If the disk is broken, the next write will fail too and stop the node.
            Err(error) => self.on_snapshot_failed(&error),
        }
    }
}
