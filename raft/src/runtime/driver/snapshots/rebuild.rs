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

use super::{Export, SnapshotPlan, SnapshotTask, Snapshots};
use crate::{
    consensus::{LogIndex, RawNode, Snapshot, StorageError},
    runtime::{
        applier::ApplyJob,
        driver::{context::Context, dispatch::Dispatch, writes::Writes},
        request::{
            outcome::{Outcome, RefusalReason},
            ticket::Completion,
        },
    },
};

/// Receives the end of a rebuild. The error says why the node continues with the state that it had.
type RebuildCompletion = Completion<Result<(), String>>;

/// What the caller of a rebuild asks of the node.
pub(crate) enum RebuildRequest {
    /// Asks whether the stored snapshot contains the entries up to `last`. The first request has such a snapshot made.
    /// The node refuses this as busy while it is rebuilt itself.
    Discard { last: LogIndex, is_first: bool, completion: Completion<bool> },
    /// Pauses the node. It refuses this as busy while it makes or receives a snapshot.
    Pause(Completion<Pause>),
    /// Replaces the state with the copy, and ends the pause.
    Replace(Pause, Box<Export>, RebuildCompletion),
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

impl Snapshots {
    pub(crate) fn on_rebuild_request(&mut self, request: RebuildRequest, dispatch: &Dispatch) {
        match request {
            // No snapshot begins during a rebuild. Two nodes that are rebuilt from each other would both wait for one.
            RebuildRequest::Discard { completion, .. } if self.rebuild.is_some() => {
                completion.complete(Outcome::refused(RefusalReason::Busy, None));
            }
            RebuildRequest::Discard { last, is_first, completion } => {
                let is_stored = self.compaction.discard_through(last);
                if is_first && !is_stored {
                    self.compaction.force();
                }
                completion.complete(Outcome::Applied(is_stored));
            }
            RebuildRequest::Pause(completion) => {
                if self.awaits_snapshot_from_leader(dispatch) || !self.compaction.reserve() {
                    return completion.complete(Outcome::refused(RefusalReason::Busy, None));
                }
                let token = Arc::new(());
                self.rebuild = Some(Box::new(Rebuild::Paused(Arc::downgrade(&token))));
                completion.complete(Outcome::Applied(Pause { after: dispatch.last.index, _token: token }));
            }
            RebuildRequest::Replace(pause, copy, completion) => {
                let Export { last, membership, write } = *copy;
                if last.index <= pause.after {
                    return self.abort_rebuild(completion, "the copy is not newer than this state");
                }
                self.compaction.discard_through(pause.after);
                let plan = SnapshotPlan { last, membership, saver: Some(self.compaction.saver()) };
                self.task = Some(Box::new(SnapshotTask { plan, write }));
                self.rebuild = Some(Box::new(Rebuild::Saving(completion)));
            }
        }
    }

    /// Returns whether the applier has yet to get a snapshot from the leader, which would replace the copy again.
    fn awaits_snapshot_from_leader(&self, dispatch: &Dispatch) -> bool {
        self.compaction.awaits_restore(dispatch.last.index)
            || dispatch.jobs.iter().any(|job| matches!(job, ApplyJob::Restore { .. }))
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
    pub(crate) fn advance_rebuild(
        &mut self,
        raw: &RawNode,
        writes: &mut Writes,
        dispatch: &Dispatch,
        context: &Context,
    ) {
        let Some(rebuild) = self.rebuild.take() else { return };
        let status = raw.status();
        match *rebuild {
            Rebuild::Paused(token) if token.strong_count() == 0 => self.compaction.on_ended(),
            Rebuild::Saved(_, completion) if self.awaits_snapshot_from_leader(dispatch) => {
                self.abort_rebuild(completion, "the leader has sent a snapshot meanwhile");
            }
            Rebuild::Saved(snapshot, completion)
                if status.hard_state.commit.min(status.durable) >= snapshot.last.index =>
            {
                let (last, bytes, options) = (snapshot.last.index, snapshot.data.size(), &context.options);
                let (keep, _) = self.compaction.entries_to_keep(last, bytes, &status.progress, options);
                // The consensus algorithm still reads the entries that it has not handed out.
                let keep = keep.max(last.0.saturating_sub(dispatch.last.index.0));
                writes.compact(self.compaction.job(snapshot.clone(), keep, &status.progress, options));
                self.rebuild = Some(Box::new(Rebuild::Installing(snapshot, completion)));
            }
            Rebuild::Paused(_) | Rebuild::Saving(_) | Rebuild::Saved(..) | Rebuild::Installing(..) => {
                self.rebuild = Some(rebuild);
            }
        }
    }

    /// Processes the result of installing the copy.
    pub(super) fn on_copy_installed(
        &mut self,
        installed: Result<LogIndex, StorageError>,
        dispatch: &mut Dispatch,
        context: &Context,
    ) {
        let Some(Rebuild::Installing(snapshot, completion)) = self.rebuild.take().map(|rebuild| *rebuild)
        else {
            return;
        };
        match installed {
            Ok(last) => {
                info!(
                    context.logger(),
                    "replacing the state with a copy that contains the log up to entry {last}"
                );
                self.compaction.on_installed(last);
                dispatch.jobs.insert(0, ApplyJob::Rebuild(Box::new(RebuildJob { snapshot, completion })));
            }
            Err(error) => self.abort_rebuild(completion, &error.to_string()),
        }
    }

    fn abort_rebuild(&mut self, completion: RebuildCompletion, reason: &str) {
        self.rebuild = None;
        self.compaction.on_ended();
        completion.complete(Outcome::Applied(Err(reason.to_owned())));
    }
}
