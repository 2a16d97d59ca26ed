//! Decides when to take snapshots, and manages their lifecycle.
//!
//! The applier starts a snapshot, a background thread writes it as a [`SnapshotTask`], and the writer
//! installs it. Only one snapshot is in progress at a time.

pub(crate) mod compaction;
pub(crate) mod initial;
pub(crate) mod streaming;

use std::{fmt, sync::Arc, time::Duration};

use slog::debug;

use self::{compaction::Compaction, initial::FIRST_ENTRY, streaming::StreamedSnapshots};
use super::{context::Context, dispatch::Dispatch, writes::Writes};
use crate::{
    applier::{ApplyJob, ApplyReport},
    consensus::{LogIndex, RawNode, Snapshot, SnapshotSaver, Storage, StorageError},
    env::sync::Mutex,
    health::{Kind, event, raise},
    request::{
        outcome::{Outcome, RejectionReason},
        ticket::Completion,
    },
    snapshotter::{SharedSaver, SnapshotMade, SnapshotPlan, SnapshotTask},
    util::text::quote,
};

/// Clients notice if copying the state blocks the state machine for this long.
const SLOW_COPY: Duration = Duration::from_millis(250);

pub(crate) struct Snapshots {
    pub(crate) compaction: Compaction,
    saver: SharedSaver,
    pub(super) copies: StreamedSnapshots,
    /// The next snapshot for a background thread to write.
    pub(crate) task: Option<Box<SnapshotTask>>,
    /// Whether the node has warned of a [slow copy](SLOW_COPY).
    has_warned: bool,
    /// Whether the writer has finished with a snapshot since the last check for a due one. A write on the main loop
    /// finishes after that check, and no event follows it.
    pub(super) has_just_ended: bool,
    /// Pending snapshot requests, each with the index that the snapshot must cover.
    pub(crate) requests: Vec<(LogIndex, Completion<LogIndex>)>,
}

impl Snapshots {
    pub(super) fn new(
        compaction: Compaction,
        saver: Box<dyn SnapshotSaver>,
        copies: StreamedSnapshots,
    ) -> Self {
        let saver = Arc::new(Mutex::new(saver));
        Self {
            compaction,
            saver,
            copies,
            task: None,
            has_warned: false,
            has_just_ended: false,
            requests: Vec::new(),
        }
    }

    /// Makes the next snapshot remove the first entry, so that no new member replays the log onto its own initial
    /// state. If the node is new, holds back the later entries until it has taken the [initial snapshot](initial).
    /// Returns whether it is new.
    pub(super) fn record_initial_state(
        &mut self,
        raw: &mut RawNode,
        log: &impl Storage,
    ) -> Result<bool, StorageError> {
        self.compaction.discarded = FIRST_ENTRY;
        if initial::is_new(raw, log)? {
            self.compaction.awaits_initial = true;
            raw.limit_apply(Some(FIRST_ENTRY));
        }
        Ok(self.compaction.awaits_initial)
    }

    pub(super) fn on_tick(&mut self, raw: &RawNode, context: &Context) {
        self.compaction.on_tick(context.options.tick);
        self.copies.on_tick();
        // Only warn, because a large state takes long to write. Requests keep their usual timeouts.
        if self.compaction.awaits_initial && raw.hard_state().commit > FIRST_ENTRY {
            raise!(
                context.conditions,
                Kind::InitialSnapshotPending,
                "any commands on this node are waiting for the snapshot of its initial state; unless that state is \
                 large, check the state machine's `snapshot` and the storage for a hang"
            );
        }
    }

    /// Releases the entries that were held back for the initial snapshot, if any.
    fn end_initial(&mut self, raw: &mut RawNode, context: &Context) {
        if self.compaction.awaits_initial {
            self.compaction.awaits_initial = false;
            raw.limit_apply(None);
            context.conditions.clear(Kind::InitialSnapshotPending);
        }
    }

    /// Handles a snapshot from the leader that is about to be written.
    pub(crate) fn on_received(&mut self, snapshot: &Snapshot, raw: &mut RawNode, context: &Context) {
        // The core dispatches no entry until this snapshot is durable and restored.
        self.end_initial(raw, context);
        self.compaction.on_snapshot_from_leader(snapshot.last.index);
        self.compaction.snapshot_bytes = snapshot.data.size();
        context.conditions.clear(Kind::SnapshotFailed);
    }

    /// Starts a snapshot if the log has grown enough since the last one, or a streamed copy of the state if a
    /// follower needs a snapshot and the storage has none to send.
    pub(crate) fn begin_if_due(&mut self, raw: &RawNode, dispatch: &mut Dispatch, context: &Context) {
        self.has_just_ended = false;
        // A node that joined with empty storage does not know the members until it applies the first
        // membership change. A snapshot taken before then would have no voters, and no follower would accept
        // it if this node became the leader.
        if dispatch.failure.is_some() || raw.membership().voters.incoming.nodes().is_empty() {
            return self.reject_requests();
        }
        if self.compaction.is_in_progress() || self.compaction.awaits_restore(dispatch.last.index) {
            return;
        }
        self.complete_requests();
        if !self.requests.is_empty() {
            self.compaction.is_urgent = true;
        }
        // Wait for the running sync: a checkpoint marker needs a sync that starts after the marker's entry is
        // applied, and only one sync runs at a time.
        if dispatch.is_syncing {
            return;
        }
        // Membership changes take effect when their entries are dispatched to the applier, so this is the
        // membership as of `last`.
        let last = dispatch.last;
        let membership = raw.membership();
        let logger = context.logger();
        let saver = if self.compaction.take_due(last.index, dispatch.applied) {
            debug!(logger, "taking a snapshot to compact the log"; "last" => %last);
            dispatch.sync();
            Some(Arc::clone(&self.saver))
        } else if self.copies.take_wanted() {
            self.compaction.on_begun();
            debug!(logger, "copying the state for a follower because no stored snapshot can be sent"; "last" => %last);
            None
        } else {
            return;
        };
        let plan = SnapshotPlan { last, membership: membership.clone(), saver };
        dispatch.jobs.push(ApplyJob::BeginSnapshot(Box::new(plan)));
    }

    pub(crate) fn reject_requests(&mut self) {
        for (_, completion) in self.requests.drain(..) {
            completion.complete(Outcome::rejected(RejectionReason::SnapshotFailed, None));
        }
    }

    /// Processes an applier report before `dispatch` does.
    pub(super) fn on_applied(&mut self, report: &mut ApplyReport, dispatch: &Dispatch, context: &Context) {
        // Apply time estimates the replay time after a restart. An on-disk state machine does not replay its
        // entries, so its apply time is not counted.
        if !dispatch.is_durable {
            self.compaction.apply_time += report.apply_time;
        }
        if report.copy_time >= SLOW_COPY && !dispatch.is_durable && !self.has_warned {
            self.has_warned = true;
            event!(
                context.conditions,
                "slow_clone",
                "cloning the state for a snapshot blocked commands for {:.0?}; store large state in \
                 persistent collections that are cheap to clone, such as those in the `rpds` crate",
                report.copy_time
            );
        }
        if let Some(task) = report.snapshot_task.take() {
            debug_assert!(
                self.compaction.is_in_progress(),
                "the applier must start only requested snapshots"
            );
            debug_assert!(self.task.is_none(), "only one snapshot may be in progress");
            if task.plan.saver.is_some() {
                self.compaction.on_copied(report.copy_time);
            }
            self.task = Some(Box::new(task));
        }
        if report.restored > 0 && dispatch.is_durable {
            // The storage now holds the leader's full snapshot. Replace it with a checkpoint marker.
            self.compaction.force_snapshot();
        }
    }

    /// Passes a finished snapshot to the writer, which installs it and compacts the log.
    pub(crate) fn on_made(
        &mut self,
        made: SnapshotMade,
        raw: &mut RawNode,
        writes: &mut Writes,
        dispatch: &Dispatch,
        context: &mut Context,
    ) {
        let snapshot = match made.result {
            Ok(snapshot) => snapshot,
            Err(error) => return self.on_failed(&error, raw, dispatch, context),
        };
        let last = snapshot.last;
        let bytes = snapshot.data.size();
        let options = &context.options;
        if made.is_copy {
            self.compaction.on_ended();
            return self.copies.put(snapshot);
        }
        if !self.compaction.is_newer(last.index) {
            self.compaction.on_ended();
            debug!(context.logger(), "discarding snapshot {last} because the leader's snapshot is newer");
            return;
        }
        self.compaction.snapshot_bytes = bytes;
        let followers = raw.status().progress;
        let (keep, too_slow) = self.compaction.entries_to_keep(last.index, &followers, options);
        if let Some(follower) = too_slow {
            event!(
                context.conditions,
                "snapshot_too_slow",
                "the snapshot transfer to {follower} cannot keep up with log growth, so another snapshot \
                 will be needed; increase `Options::catch_up_log_bytes`"
            );
        }
        writes.compact(self.compaction.job(snapshot, keep, &followers, options));
    }

    /// Processes the result of installing a snapshot. On success, `installed` is the snapshot's last index.
    pub(crate) fn on_installed(
        &mut self,
        installed: Result<LogIndex, StorageError>,
        raw: &mut RawNode,
        dispatch: &Dispatch,
        context: &mut Context,
    ) {
        raw.release_entries(self.compaction.discarded);
        self.has_just_ended = true;
        match installed {
            Ok(last) => {
                self.compaction.on_installed(last);
                self.end_initial(raw, context);
                self.complete_requests();
                context.counters.snapshots_created += 1;
                context.conditions.clear(Kind::SnapshotFailed);
                debug!(context.logger(), "installed snapshot {last} and compacted the log");
            }
            // The log is unchanged: on any error that could have modified it, the writer stops the node
            // instead.
            Err(error) => self.on_failed(&error, raw, dispatch, context),
        }
    }

    fn complete_requests(&mut self) {
        let stored = self.compaction.snapshot_index;
        for (_, completion) in self.requests.extract_if(.., |(index, _)| *index <= stored) {
            completion.complete(Outcome::Applied(stored));
        }
    }

    fn on_failed(
        &mut self,
        error: &dyn fmt::Display,
        raw: &mut RawNode,
        dispatch: &Dispatch,
        context: &mut Context,
    ) {
        self.end_initial(raw, context);
        self.reject_requests();
        self.compaction.on_failed(context.election_ticks);
        context.counters.snapshots_failed += 1;
        // A failed state machine cannot take snapshots, and already has its own condition.
        if dispatch.failure.is_none() {
            raise!(
                context.conditions,
                Kind::SnapshotFailed,
                "cannot create a snapshot, so the log keeps growing: {}",
                quote(error)
            );
        }
    }
}
