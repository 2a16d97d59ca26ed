//! Dispatches jobs to the applier and tracks its progress.

use std::sync::Arc;

use slog::info;

use super::context::Context;
use crate::{
    StateMachine,
    applier::{
        Applier, ApplyJob, ApplyReport,
        activity::{Activity, Call},
    },
    consensus::{Entries, EntryId, LogIndex, Ready, Snapshot, StateRole},
    health::{Kind, raise},
    request::batch::Waiter,
    status::failure::Failure,
};

pub(crate) struct Dispatch {
    /// Jobs to send to the applier, in order.
    pub(crate) jobs: Vec<ApplyJob>,
    /// The last entry dispatched to the applier, either directly or as part of a snapshot.
    pub(crate) last: EntryId,
    /// The applied index, as of the applier's last report.
    pub(crate) applied: LogIndex,
    /// The failure that [halted](crate::state_machine::extension) the applier, if any.
    pub(super) failure: Option<Arc<Failure>>,
    /// Whether the node runs an [on-disk state machine](StateMachine::recover).
    pub(super) is_durable: bool,
    /// For an on-disk state machine, the age in ticks of the oldest dispatched entry that no sync request
    /// covers.
    unsynced_ticks: Option<u32>,
    /// Whether a requested sync has yet to complete.
    pub(crate) is_syncing: bool,
    /// Number of ticks that the current sync has been running.
    sync_ticks: u64,
    /// The last entry that the most recently requested sync covers.
    sync_index: LogIndex,
    /// The last entry that a completed sync covers, or the applied index at startup.
    synced: LogIndex,
    pub(crate) activity: Arc<Activity>,
    /// The state machine call in progress at the last tick, with its progress counter.
    call: Option<(Call, u64)>,
    /// Number of ticks since `call` last changed.
    stalled_ticks: u64,
    /// Approximate size of the log after `last`. Tracked while the applier cannot keep up with the committed
    /// entries.
    pub(super) backlog_bytes: u64,
}

impl Dispatch {
    /// `applied` is the state machine's last applied entry at startup.
    pub(super) fn new<S: StateMachine>(applier: &Applier<S>, applied: EntryId) -> Self {
        let is_durable = applier.is_durable;
        Self {
            jobs: Vec::new(),
            last: applied,
            applied: applied.index,
            failure: None,
            is_durable,
            // The previous process may have exited between a commit and its sync.
            unsynced_ticks: if is_durable { Some(0) } else { None },
            is_syncing: false,
            sync_ticks: 0,
            sync_index: applied.index,
            synced: applied.index,
            activity: Arc::clone(&applier.activity),
            call: None,
            stalled_ticks: 0,
            backlog_bytes: 0,
        }
    }

    /// Queues a job that applies committed entries and responds to the clients waiting for them.
    pub(crate) fn apply(&mut self, entries: Vec<Entries>, waiters: Vec<(LogIndex, Waiter)>) {
        for run in &entries {
            debug_assert!(
                run.first_id().is_none_or(|first| first.index == self.last.index.next()),
                "committed entries must be dispatched exactly once, in order"
            );
            self.last = run.last_id().unwrap_or(self.last);
            self.backlog_bytes = self.backlog_bytes.saturating_sub(run.bytes() as u64);
        }
        if self.is_durable && self.unsynced_ticks.is_none() {
            self.unsynced_ticks = Some(0);
        }
        self.jobs.push(ApplyJob::Apply { entries, waiters });
    }

    /// Queues a job that restores a durable snapshot: either the leader's, or the local one if it replaced
    /// corrupt entries.
    pub(crate) fn restore(&mut self, snapshot: Snapshot, context: &Context) {
        let Snapshot { last, data, .. } = snapshot;
        info!(context.logger(), "restoring a snapshot at entry {last}");
        debug_assert!(last.index > self.last.index, "a snapshot must advance the state machine");
        self.last = last;
        self.jobs.push(ApplyJob::Restore { last, data });
    }

    /// Queues a sync if an on-disk state machine has unsynced commits. Does nothing while an earlier sync is
    /// in progress.
    pub(crate) fn sync(&mut self) {
        if self.unsynced_ticks.is_some() && !self.is_syncing {
            self.unsynced_ticks = None;
            self.is_syncing = true;
            self.sync_index = self.last.index;
            self.jobs.push(ApplyJob::Sync);
        }
    }

    pub(crate) const fn on_synced(&mut self) {
        self.is_syncing = false;
        self.sync_ticks = 0;
        self.synced = self.sync_index;
    }

    pub(super) fn on_applied(&mut self, report: ApplyReport) {
        self.failure = report.failure;
        if report.has_synced {
            self.on_synced();
        }
        if let Some(index) = report.applied {
            debug_assert!(index >= self.applied, "the applied index must not decrease");
            debug_assert!(index <= self.last.index, "the applier must report only dispatched entries");
            self.applied = index;
        }
    }

    /// Counts the entries that `ready` adds to the backlog. `commit` is the commit index.
    pub(crate) fn count_backlog(&mut self, ready: &Ready, commit: LogIndex) {
        if self.last.index >= commit || ready.snapshot.is_some() {
            self.backlog_bytes = 0;
        } else {
            self.backlog_bytes += ready.entries.iter().map(|run| run.bytes() as u64).sum::<u64>();
        }
    }

    /// Returns whether a follower must ignore further entries. It can compact only applied entries, so its
    /// log would otherwise grow without bound. If it does not catch up, it receives a snapshot instead.
    pub(crate) fn is_backlog_full(&self, context: &Context) -> bool {
        self.backlog_bytes > context.max_backlog_bytes
    }

    /// Returns how many ticks the state machine has been stuck in a call or a background sync.
    pub(super) fn stuck_ticks(&self) -> u64 {
        self.stalled_ticks.max(self.sync_ticks)
    }

    /// Returns the index by which a leader measures its own lag. The last entry of a running sync is not
    /// complete, so a slow sync counts as lag.
    pub(super) fn completed(&self) -> LogIndex {
        if self.is_syncing { self.applied.min(self.sync_index.previous()) } else { self.applied }
    }

    /// Returns the index that a follower reports if its current sync is slow. That index excludes the last
    /// synced entry, which an equally slow leader may have just missed in its previous sync.
    pub(super) const fn index_if_sync_is_slow(&self, context: &Context) -> Option<LogIndex> {
        if self.sync_ticks > context.election_ticks { Some(self.synced.previous()) } else { None }
    }

    /// Returns `true` once every `ticks` ticks while the state machine is stuck in a call that does not show
    /// as lag.
    pub(super) const fn is_stuck_without_lag(&self, ticks: u64) -> bool {
        !matches!(self.call, Some((Call::Apply | Call::Sync, _)))
            && is_interval_boundary(self.stalled_ticks, ticks)
    }

    /// Returns whether the state machine has been taking a snapshot for longer than an election timeout.
    pub(super) const fn is_in_slow_snapshot(&self, context: &Context) -> bool {
        matches!(self.call, Some((Call::Snapshot, _))) && self.stalled_ticks > context.election_ticks
    }

    /// Returns whether the requests that wait for the state machine time out in this tick.
    pub(crate) fn has_timed_out(&self, role: StateRole, context: &Context) -> bool {
        is_timeout(self.stalled_ticks, role, context)
    }

    /// Like `has_timed_out`, but for snapshot requests, which also wait for a background sync.
    pub(crate) fn has_sync_timed_out(&self, role: StateRole, context: &Context) -> bool {
        is_timeout(self.stuck_ticks(), role, context)
    }

    /// Starts a sync if the oldest unsynced commit has waited for `sync_state_after`.
    pub(super) fn sync_if_due(&mut self, context: &Context) {
        let Some(ticks) = self.unsynced_ticks else { return };
        if context.options.tick.saturating_mul(ticks) >= context.options.sync_state_after {
            self.sync();
        }
    }

    pub(super) fn on_tick(&mut self, context: &Context) {
        if let Some(ticks) = &mut self.unsynced_ticks {
            *ticks = ticks.saturating_add(1);
        }
        let call = self.activity.current();
        let is_stalled = call.is_some() && call == self.call;
        self.stalled_ticks = if is_stalled { self.stalled_ticks + 1 } else { 0 };
        self.call = call;
        let is_in_sync = self.activity.current_sync().is_some() || matches!(call, Some((Call::Sync, _)));
        if self.is_syncing && is_in_sync {
            self.sync_ticks += 1;
        }
        if context.options.overrides.is_managed {
            return;
        }
        if self.stuck_ticks() >= context.request_timeout() {
            let call = match self.call {
                Some((call, _)) if self.stalled_ticks >= context.request_timeout() => call,
                Some(_) | None => Call::Sync,
            };
            raise!(
                context.conditions,
                Kind::ReplicaStalled,
                "the state machine is stuck in `{}`; check for an infinite loop, a held lock or a slow disk",
                call.name()
            );
        } else {
            context.conditions.clear(Kind::ReplicaStalled);
        }
    }
}

/// Returns whether requests time out after the state machine has been stuck for `ticks`. They never time out
/// on a `Server` replica that is the leader: its clients have their own timeouts and would only retry on this
/// same node.
fn is_timeout(ticks: u64, role: StateRole, context: &Context) -> bool {
    let is_leading_server = role == StateRole::Leader && context.options.overrides.is_managed;
    !is_leading_server && is_interval_boundary(ticks, context.request_timeout())
}

/// Returns whether `ticks` is a positive multiple of `interval`.
const fn is_interval_boundary(ticks: u64, interval: u64) -> bool {
    ticks > 0 && ticks.is_multiple_of(interval)
}
