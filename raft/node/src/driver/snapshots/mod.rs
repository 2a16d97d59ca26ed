//! Decides when snapshots are made, and what happens with them.
//!
//! The applier begins a snapshot, another thread writes it as a [`SnapshotTask`], and the writer installs it.
//! Only one is made at a time.

pub(crate) mod compaction;
pub(crate) mod streaming;

use std::{fmt, sync::Arc, time::Duration};

use slog::debug;

use self::{compaction::Compaction, streaming::StreamedSnapshots};
use super::{context::Context, dispatch::Dispatch, writes::Writes};
use crate::{
    applier::{ApplyJob, ApplyReport},
    consensus::{LogIndex, RawNode, Snapshot, SnapshotSaver, StorageError},
    env::sync::Mutex,
    health::{Kind, event, raise},
    request::{
        outcome::{Outcome, RejectionReason},
        ticket::Completion,
    },
    snapshotter::{SharedSaver, SnapshotMade, SnapshotPlan, SnapshotTask},
};

/// Clients notice if the state is paused for this long while it is copied.
const SLOW_COPY: Duration = Duration::from_millis(250);

pub(crate) struct Snapshots {
    pub(crate) compaction: Compaction,
    saver: SharedSaver,
    pub(super) copies: StreamedSnapshots,
    /// The snapshot that another thread must write next.
    pub(crate) task: Option<Box<SnapshotTask>>,
    /// Whether the node has warned of a [slow copy](SLOW_COPY).
    has_warned: bool,
    /// The clients that have asked for a snapshot, each with the entry that it must contain.
    pub(crate) requests: Vec<(LogIndex, Completion<LogIndex>)>,
}

impl Snapshots {
    pub(super) fn new(
        compaction: Compaction,
        saver: Box<dyn SnapshotSaver>,
        copies: StreamedSnapshots,
    ) -> Self {
        let saver = Arc::new(Mutex::new(saver));
        Self { compaction, saver, copies, task: None, has_warned: false, requests: Vec::new() }
    }

    /// Handles a snapshot from the leader that is about to be written.
    pub(crate) fn on_received(&mut self, snapshot: &Snapshot, context: &Context) {
        self.compaction.on_snapshot_from_leader(snapshot.last.index);
        self.compaction.snapshot_bytes = snapshot.data.size();
        context.conditions.clear(Kind::SnapshotFailed);
    }

    /// Begins a snapshot if the log has grown enough since the last one. Begins a copy of the state if a
    /// follower needs a snapshot and the storage has none to send.
    pub(crate) fn begin_if_due(&mut self, raw: &RawNode, dispatch: &mut Dispatch, context: &Context) {
        // A node that has joined with empty storage does not know the members until it applies the first
        // change. A snapshot from that time would have no voters, and no follower would accept it if this
        // node became the leader.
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
        // A checkpoint marker needs a sync that begins after its entry, and only one runs at a time.
        if dispatch.is_syncing {
            return;
        }
        // Changes of membership are applied when their entries are given to the applier. So this is the
        // membership as of entry `last`.
        let last = dispatch.last;
        let membership = raw.membership();
        let logger = context.logger();
        let saver = if self.compaction.take_due(last.index, dispatch.applied) {
            debug!(logger, "the log has grown enough -> make a snapshot"; "last" => %last);
            dispatch.sync();
            Some(Arc::clone(&self.saver))
        } else if self.copies.take_wanted() {
            self.compaction.on_begun();
            debug!(logger, "a follower needs a snapshot, and the storage has none -> copy the state"; "last" => %last);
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

    /// Processes a report of the applier, before `dispatch` does.
    pub(super) fn on_applied(&mut self, report: &mut ApplyReport, dispatch: &Dispatch, context: &Context) {
        // A state on disk does not apply its entries again after a restart.
        if !dispatch.is_durable {
            self.compaction.apply_time += report.apply_time;
        }
        if report.copy_time >= SLOW_COPY && !dispatch.is_durable && !self.has_warned {
            self.has_warned = true;
            event!(
                context.conditions,
                "slow_clone",
                "commands have waited for {:.0?} while the state was cloned for a snapshot: keep a large state \
                 in persistent collections, such as those of the crate `rpds`, whose clones cost almost nothing",
                report.copy_time
            );
        }
        if let Some(task) = report.snapshot_task.take() {
            debug_assert!(
                self.compaction.is_in_progress(),
                "the applier begins only snapshots that were asked for"
            );
            debug_assert!(self.task.is_none(), "one snapshot is made at a time");
            if task.plan.saver.is_some() {
                self.compaction.on_copied(report.copy_time);
            }
            self.task = Some(Box::new(task));
        }
        if report.restored > 0 && dispatch.is_durable {
            // The storage now contains the whole state that came from the leader. Replace it with a
            // checkpoint marker.
            self.compaction.force_snapshot();
        }
    }

    /// Processes a finished snapshot: has the writer install it and compact the log.
    pub(crate) fn on_made(
        &mut self,
        made: SnapshotMade,
        raw: &RawNode,
        writes: &mut Writes,
        dispatch: &Dispatch,
        context: &mut Context,
    ) {
        let snapshot = match made.result {
            Ok(snapshot) => snapshot,
            Err(error) => return self.on_failed(&error, dispatch, context),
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
            debug!(context.logger(), "the leader's snapshot is newer than snapshot {last} -> drop it");
            return;
        }
        self.compaction.snapshot_bytes = bytes;
        let followers = raw.status().progress;
        let (keep, too_slow) = self.compaction.entries_to_keep(last.index, &followers, options);
        if let Some(follower) = too_slow {
            event!(
                context.conditions,
                "snapshot_too_slow",
                "{follower} receives its snapshot more slowly than the log grows, and will need another one: raise \
                 `Options::catch_up_log_bytes`, or have clients write less until {follower} has caught up"
            );
        }
        writes.compact(self.compaction.job(snapshot, keep, &followers, options));
    }

    /// Processes the result of installing a snapshot: the last index that it contains.
    pub(crate) fn on_installed(
        &mut self,
        installed: Result<LogIndex, StorageError>,
        raw: &mut RawNode,
        dispatch: &Dispatch,
        context: &mut Context,
    ) {
        raw.release_entries(self.compaction.discarded);
        match installed {
            Ok(last) => {
                self.compaction.on_installed(last);
                self.complete_requests();
                context.counters.snapshots_created += 1;
                context.conditions.clear(Kind::SnapshotFailed);
                debug!(context.logger(), "snapshot {last} is installed -> the log was compacted");
            }
            // The log has not changed, because the writer has stopped the node after any other error.
            Err(error) => self.on_failed(&error, dispatch, context),
        }
    }

    fn complete_requests(&mut self) {
        let stored = self.compaction.snapshot_index;
        for (_, completion) in self.requests.extract_if(.., |(index, _)| *index <= stored) {
            completion.complete(Outcome::Applied(stored));
        }
    }

    fn on_failed(&mut self, error: &dyn fmt::Display, dispatch: &Dispatch, context: &mut Context) {
        self.reject_requests();
        self.compaction.on_failed(context.election_ticks);
        context.counters.snapshots_failed += 1;
        // A state that has failed has no snapshots, and that is a condition of its own.
        if dispatch.failure.is_none() {
            raise!(
                context.conditions,
                Kind::SnapshotFailed,
                "cannot make a snapshot, so the log keeps growing: {error}; unless the state is the problem, \
                 check whether the disk has room for one"
            );
        }
    }
}
