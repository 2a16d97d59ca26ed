//! Replaces a state that is wrong with a copy from another node. The log and the membership stay as they are.
//!
//! 1. The node **pauses**: its driver holds back all jobs of the applier, and begins no snapshots. The node still
//!    replicates and votes.
//! 2. The caller fetches a copy that contains more entries than the applier was given. So the state never goes back,
//!    and the copy is newer than every snapshot and commit of the wrong state. The node **saves** it as a snapshot.
//! 3. When the node's own log contains the last entry of the copy as committed, the writer **installs** the snapshot.
//!    From then on, a restart begins with the copy, also if the state machine stores its state itself.
//! 4. The applier **restores** the copy. Then it gets the jobs that were held back, and passes over the entries that the
//!    copy contains.
//!
//! A [repair](crate::repair) uses this too, if the node cannot apply a damaged entry that the others have compacted. It then
//! removes that entry from the log, and the core continues after the stored snapshot.
//!
//! If a step before the installation fails, the node continues with the state that it had.
//!
//! The entries that have caused the difference could cause another one if they were applied again. So both this node and
//! the source of the copy **discard** them from their logs.

use std::sync::{Arc, Weak};

use slog::info;

use super::SnapshotTask;
use crate::{
    consensus::{LogIndex, Snapshot},
    runtime::{
        driver::{Driver, jobs::ApplyJob, requests::exports::Export},
        request::{
            completion::Completion,
            consistency::Consistency,
            outcome::{Outcome, RefusalReason},
        },
    },
};

/// Receives the end of a rebuild. The error says why the node continues with the state that it had.
type RebuildCompletion = Completion<Result<(), String>>;

/// What the caller of a rebuild asks of the node.
pub(crate) struct RebuildRequest(Box<Step>);

enum Step {
    Discard { last: LogIndex, is_first: bool, completion: Completion<bool> },
    Export(Completion<Export>),
    Pause(Completion<Pause>),
    Replace(Pause, Export, RebuildCompletion),
}

/// Keeps a node from applying entries. If this is dropped, the node continues at its next tick.
pub(crate) struct Pause {
    /// The copy must contain more entries than this.
    pub(crate) after: LogIndex,
    _token: Arc<()>,
}

/// A rebuild that is in progress.
pub(crate) enum Rebuild {
    Paused(Weak<()>),
    Saving(RebuildCompletion),
    /// The copy waits until the log has caught up with it.
    Saved(Snapshot, RebuildCompletion),
    Installing(Snapshot, RebuildCompletion),
}

/// Has the state machine restore the copy, which is the stored snapshot now.
pub(crate) struct RebuildJob {
    pub(crate) snapshot: Snapshot,
    pub(crate) completion: RebuildCompletion,
}

impl RebuildRequest {
    /// Asks whether the stored snapshot contains the entries up to `last`. The first request has such a snapshot made.
    /// The node refuses this as busy while it is rebuilt itself.
    pub(crate) fn discard(last: LogIndex, is_first: bool, completion: Completion<bool>) -> Self {
        Self(Box::new(Step::Discard { last, is_first, completion }))
    }

    /// Copies the state that the node has now.
    pub(crate) fn export(completion: Completion<Export>) -> Self {
        Self(Box::new(Step::Export(completion)))
    }

    /// Pauses the node. It refuses this as busy while it makes or receives a snapshot.
    pub(crate) fn pause(completion: Completion<Pause>) -> Self {
        Self(Box::new(Step::Pause(completion)))
    }

    /// Replaces the state with `copy`, and ends the pause.
    pub(crate) fn replace(pause: Pause, copy: Export, completion: RebuildCompletion) -> Self {
        Self(Box::new(Step::Replace(pause, copy, completion)))
    }
}

impl Driver {
    pub(crate) fn on_rebuild_request(&mut self, request: RebuildRequest) {
        match *request.0 {
            // No snapshot begins during a rebuild. Two nodes that are rebuilt from each other would both wait for one.
            Step::Discard { completion, .. } if self.rebuild.is_some() => {
                completion.complete(Outcome::refused(RefusalReason::Busy, None));
            }
            Step::Discard { last, is_first, completion } => {
                let is_stored = self.compaction.discard_through(last);
                if is_first && !is_stored {
                    self.compaction.force();
                }
                completion.complete(Outcome::Applied(is_stored));
            }
            Step::Export(completion) => self.export_with(Consistency::Local, completion),
            Step::Pause(completion) => self.pause(completion),
            Step::Replace(pause, Export { last, membership, write }, completion) => {
                if last.index <= pause.after {
                    return self.abort_rebuild(completion, "the copy is not newer than this state");
                }
                self.compaction.discard_through(pause.after);
                let plan = self.compaction.request_foreign(last, membership);
                self.snapshot_task = Some(Box::new(SnapshotTask::new(plan, write)));
                self.rebuild = Some(Box::new(Rebuild::Saving(completion)));
            }
        }
    }

    fn pause(&mut self, completion: Completion<Pause>) {
        if self.awaits_snapshot_from_leader() || !self.compaction.reserve() {
            return completion.complete(Outcome::refused(RefusalReason::Busy, None));
        }
        let token = Arc::new(());
        self.rebuild = Some(Box::new(Rebuild::Paused(Arc::downgrade(&token))));
        completion.complete(Outcome::Applied(Pause { after: self.handed_out.index, _token: token }));
    }

    /// Returns whether the applier has yet to get a snapshot from the leader, which would replace the copy again.
    fn awaits_snapshot_from_leader(&self) -> bool {
        self.compaction.awaits_restore(self.handed_out.index)
            || self.apply_jobs.iter().any(|job| matches!(job, ApplyJob::Restore { .. }))
    }

    /// Processes the result of saving the copy.
    pub(super) fn on_copy_saved(&mut self, saved: Result<Snapshot, String>) {
        let Some(Rebuild::Saving(completion)) = self.rebuild.take().map(|rebuild| *rebuild) else { return };
        match saved {
            Ok(snapshot) => self.rebuild = Some(Box::new(Rebuild::Saved(snapshot, completion))),
            Err(error) => self.abort_rebuild(completion, &error),
        }
    }

    /// Takes the next step that waits for nothing but the node itself. The commit index must have been part of a `Ready`.
    pub(crate) fn advance_rebuild(&mut self) {
        let Some(rebuild) = self.rebuild.take() else { return };
        match *rebuild {
            Rebuild::Paused(token) if token.strong_count() == 0 => self.compaction.on_ended(),
            Rebuild::Saved(_, completion) if self.awaits_snapshot_from_leader() => {
                self.abort_rebuild(completion, "the leader has sent a snapshot meanwhile");
            }
            Rebuild::Saved(snapshot, completion) if self.has_committed(snapshot.last.index) => {
                let followers = self.raw.status().progress;
                let (last, bytes) = (snapshot.last.index, snapshot.data.size());
                let (keep, _) = self.compaction.entries_to_keep(last, bytes, &followers, &self.options);
                // The consensus algorithm still reads the entries that it has not handed out.
                let keep = keep.max(snapshot.last.index.0.saturating_sub(self.handed_out.index.0));
                self.write_unwritten();
                self.write_jobs.push(self.compaction.job(snapshot.clone(), keep, &followers, &self.options));
                self.rebuild = Some(Box::new(Rebuild::Installing(snapshot, completion)));
            }
            Rebuild::Paused(_) | Rebuild::Saving(_) | Rebuild::Saved(..) | Rebuild::Installing(..) => {
                self.rebuild = Some(rebuild);
            }
        }
    }

    /// Returns whether this node knows that the entry at `index` is committed, and has it on its own disk.
    fn has_committed(&self, index: LogIndex) -> bool {
        let status = self.raw.status();
        status.hard_state.commit.min(status.durable) >= index
    }

    /// Processes the result of installing the copy.
    pub(super) fn on_copy_installed(&mut self, installed: Result<LogIndex, String>) {
        let Some(Rebuild::Installing(snapshot, completion)) = self.rebuild.take().map(|rebuild| *rebuild)
        else {
            return;
        };
        match installed {
            Ok(last) => {
                info!(
                    self.logger,
                    "replacing the state with a copy that contains the log up to entry {last}"
                );
                self.compaction.on_ended();
                self.compaction.on_kept(last);
                self.apply_jobs.insert(0, ApplyJob::Rebuild(Box::new(RebuildJob { snapshot, completion })));
            }
            Err(error) => self.abort_rebuild(completion, &error),
        }
    }

    fn abort_rebuild(&mut self, completion: RebuildCompletion, reason: &str) {
        self.rebuild = None;
        self.compaction.on_ended();
        completion.complete(Outcome::Applied(Err(reason.to_owned())));
    }
}
