//! The jobs for the applier, and what the driver knows about its progress.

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
    /// The next jobs for the applier, in their order.
    pub(crate) jobs: Vec<ApplyJob>,
    /// The last entry that was given to the applier, either by itself or as part of a snapshot.
    pub(crate) last: EntryId,
    /// The index of the last entry that the state machine contains, as of the applier's last report.
    pub(crate) applied: LogIndex,
    /// Why the applier is [halted](crate::extension), if it is.
    pub(super) failure: Option<Arc<Failure>>,
    /// Whether the state machine [stores its state itself](StateMachine::recover).
    pub(super) is_durable: bool,
    /// If it does: the number of ticks since it got the first entries that it has not been told to sync.
    unsynced_ticks: Option<u32>,
    /// Whether it was told to sync, and has not finished that.
    pub(crate) is_syncing: bool,
    /// For how many ticks that sync has been running on another thread.
    sync_ticks: u64,
    pub(crate) activity: Arc<Activity>,
    /// The call that the state machine was in at the last tick, with its progress.
    call: Option<(Call, u64)>,
    /// For how many ticks that has not changed.
    stalled_ticks: u64,
    /// While the applier cannot take all committed entries: about how many bytes the log has after `last`.
    pub(super) backlog_bytes: u64,
}

impl Dispatch {
    /// `applied` is the last entry that the state machine contains at the start.
    pub(super) fn new<S: StateMachine>(applier: &Applier<S>, applied: EntryId) -> Self {
        let is_durable = applier.is_durable;
        Self {
            jobs: Vec::new(),
            last: applied,
            applied: applied.index,
            failure: None,
            is_durable,
            // The previous process may have ended between a commit and its sync.
            unsynced_ticks: if is_durable { Some(0) } else { None },
            is_syncing: false,
            sync_ticks: 0,
            activity: Arc::clone(&applier.activity),
            call: None,
            stalled_ticks: 0,
            backlog_bytes: 0,
        }
    }

    /// Has the applier apply committed entries, and answer the clients that wait for them.
    pub(crate) fn apply(&mut self, entries: Vec<Entries>, waiters: Vec<(LogIndex, Waiter)>) {
        for run in &entries {
            debug_assert!(
                run.first_id().is_none_or(|first| first.index == self.last.index.next()),
                "the applier gets every committed entry once, in order"
            );
            self.last = run.last_id().unwrap_or(self.last);
            self.backlog_bytes = self.backlog_bytes.saturating_sub(run.bytes() as u64);
        }
        if self.is_durable && self.unsynced_ticks.is_none() {
            self.unsynced_ticks = Some(0);
        }
        self.jobs.push(ApplyJob::Apply { entries, waiters });
    }

    /// Has the applier restore a durable snapshot: one from the leader, or the stored one if it has replaced
    /// damaged entries.
    pub(crate) fn restore(&mut self, snapshot: Snapshot, context: &Context) {
        let Snapshot { last, data, .. } = snapshot;
        info!(context.logger(), "restoring a snapshot with the state up to entry {last}");
        debug_assert!(last.index > self.last.index, "a snapshot moves the state machine forward");
        self.last = last;
        self.jobs.push(ApplyJob::Restore { last, data });
    }

    /// Has a state machine that stores its state itself make its commits durable, if it has new ones. Does
    /// nothing while an earlier sync is in progress.
    pub(crate) fn sync(&mut self) {
        if self.unsynced_ticks.is_some() && !self.is_syncing {
            self.unsynced_ticks = None;
            self.is_syncing = true;
            self.sync_ticks = 0;
            self.jobs.push(ApplyJob::Sync);
        }
    }

    pub(super) fn on_applied(&mut self, report: ApplyReport) {
        self.failure = report.failure;
        if report.has_synced {
            self.is_syncing = false;
        }
        if let Some(index) = report.applied {
            debug_assert!(index >= self.applied, "the applied index never decreases");
            debug_assert!(index <= self.last.index, "the applier reports only entries that it was given");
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

    /// Returns whether a follower must ignore further entries. It can compact only what it has applied, so
    /// its log would grow without a limit. If it does not catch up, it gets a snapshot instead.
    pub(crate) fn is_backlog_full(&self, context: &Context) -> bool {
        self.backlog_bytes > context.max_backlog_bytes
    }

    /// Returns for how many ticks the state machine has been stuck: in a call, or in a sync on another thread.
    pub(super) fn stuck_ticks(&self) -> u64 {
        if self.is_syncing { self.stalled_ticks.max(self.sync_ticks) } else { self.stalled_ticks }
    }

    /// Returns `true` once for each `ticks` in which the state machine is stuck in something else than a
    /// command.
    pub(super) fn is_stuck_beside_commands(&self, ticks: u64) -> bool {
        let is_in_other_call = !matches!(self.call, Some((Call::Apply, _)));
        (is_in_other_call && is_another(self.stalled_ticks, ticks))
            || (self.is_syncing && is_another(self.sync_ticks, ticks))
    }

    /// Returns whether the requests that wait for the state machine time out in this tick.
    pub(crate) fn has_timed_out(&self, role: StateRole, context: &Context) -> bool {
        is_timeout(self.stalled_ticks, role, context)
    }

    /// Returns the same for the requests that also wait for a sync on another thread: those for snapshots.
    pub(crate) fn has_sync_timed_out(&self, role: StateRole, context: &Context) -> bool {
        is_timeout(self.stuck_ticks(), role, context)
    }

    /// Begins a sync if the oldest commit without one has waited long enough.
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
        if self.activity.current_sync().is_some() {
            self.sync_ticks += 1;
        }
        if !context.options.monitor_state_machine {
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
                "the state machine does not return from `{}`: look for an endless loop, a lock or a slow disk",
                call.name()
            );
        } else {
            context.conditions.clear(Kind::ReplicaStalled);
        }
    }
}

/// Returns whether requests time out after the state machine has been stuck for `ticks`. On a server that
/// leads, they do not: its clients have their own timeouts, and would only send them here again.
fn is_timeout(ticks: u64, role: StateRole, context: &Context) -> bool {
    let is_leading_server = role == StateRole::Leader && !context.options.monitor_state_machine;
    !is_leading_server && is_another(ticks, context.request_timeout())
}

/// Returns whether another `interval` has just ended after so many `ticks`.
const fn is_another(ticks: u64, interval: u64) -> bool {
    ticks > 0 && ticks.is_multiple_of(interval)
}
