//! The jobs for the applier, and what the driver knows about its progress.

use std::sync::Arc;

use slog::info;

use super::context::Context;
use crate::{
    applier::{
        Applier, ApplyJob, ApplyReport,
        activity::{Activity, Call},
        machine::Machine,
    },
    consensus::{Entries, EntryId, LogIndex, Snapshot, StateRole},
    request::batch::Waiter,
    state_machine::SessionUsage,
    status::failure::Failure,
};

/// The time, in election timeouts, for which a leader's state machine may make no progress although it has work.
const STALL_TIMEOUTS: u64 = 5;
/// The same for a command of a state in memory. That has no disk that could hang, so the command is usually just slow, and
/// would be so on the next leader too.
const STALL_TIMEOUTS_OF_COMMANDS: u64 = 60;

pub(crate) struct Dispatch {
    /// The next jobs for the applier, in their order.
    pub(crate) jobs: Vec<ApplyJob>,
    /// The last entry that was given to the applier, either by itself or as part of a snapshot.
    pub(crate) last: EntryId,
    /// The index of the last entry that the state machine contains, as of the applier's last report.
    pub(crate) applied: LogIndex,
    /// Why the applier is [halted](crate::applier::machine), if it is.
    pub(super) failure: Option<Arc<Failure>>,
    /// What the sessions use, as of the same report.
    pub(super) session_usage: Option<SessionUsage>,
    /// Whether the state machine [stores its state itself](Machine::is_durable).
    pub(super) is_durable: bool,
    /// If it does: the number of ticks since it got the first entries that it has not been told to sync.
    unsynced_ticks: Option<u32>,
    pub(crate) activity: Arc<Activity>,
    /// The progress of the call that a leader's state machine was in at the last tick, and the tick since which it is there.
    stall: Option<(u64, u64)>,
}

impl Dispatch {
    /// `applied` is the last entry that the state machine contains at the start.
    pub(super) fn new<S: Machine>(applier: &Applier<S>, applied: EntryId) -> Self {
        let is_durable = applier.state_machine().is_durable();
        Self {
            jobs: Vec::new(),
            last: applied,
            applied: applied.index,
            failure: None,
            session_usage: applier.state_machine().status().session_usage,
            is_durable,
            // The previous process may have ended between a commit and its sync.
            unsynced_ticks: is_durable.then_some(0),
            activity: Arc::clone(&applier.activity),
            stall: None,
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
        }
        self.unsynced_ticks = self.unsynced_ticks.or(self.is_durable.then_some(0));
        self.jobs.push(ApplyJob::Apply { entries, waiters });
    }

    /// Has the applier restore a durable snapshot: one from the leader, or the stored one if it has replaced damaged entries.
    pub(crate) fn restore(&mut self, Snapshot { last, data, .. }: Snapshot, context: &Context) {
        info!(context.logger(), "restoring a snapshot with the state up to entry {last}");
        debug_assert!(last.index > self.last.index, "a snapshot moves the state machine forward");
        self.last = last;
        self.jobs.push(ApplyJob::Restore { last, data });
    }

    /// Has a state machine that stores its state itself make its commits durable, if it has new ones.
    pub(crate) fn sync(&mut self) {
        self.jobs.extend(self.unsynced_ticks.take().map(|_| ApplyJob::Sync));
    }

    pub(super) fn on_applied(&mut self, report: ApplyReport) {
        self.failure = report.failure;
        if let Some(index) = report.applied {
            debug_assert!(index >= self.applied, "the applied index never decreases");
            debug_assert!(index <= self.last.index, "the applier reports only entries that it was given");
            (self.applied, self.session_usage) = (index, report.status.session_usage);
        }
    }

    /// Counts a tick. If this node should give up its leadership now, returns for how many ticks its state machine hangs.
    ///
    /// The heartbeats go on meanwhile. So no other node would start an election, although this one can answer no client.
    pub(super) fn on_tick(&mut self, role: StateRole, context: &Context) -> Option<u64> {
        self.unsynced_ticks = self.unsynced_ticks.map(|ticks| ticks.saturating_add(1));
        let sync_after = context.options.overrides.sync_state_after;
        if self.unsynced_ticks.is_some_and(|ticks| context.options.tick.saturating_mul(ticks) >= sync_after) {
            self.sync();
        }
        let (call, progress) = self.activity.current().filter(|_| role == StateRole::Leader).unzip();
        let stall = self.stall.filter(|(before, _)| progress == Some(*before));
        self.stall = stall.or(progress.map(|progress| (progress, context.now())));
        let ticks = context.now() - stall?.1;
        let timeouts = if call == Some(Call::Apply) && !self.is_durable {
            STALL_TIMEOUTS_OF_COMMANDS
        } else {
            STALL_TIMEOUTS
        };
        ticks.is_multiple_of(timeouts * context.election_ticks).then_some(ticks)
    }
}
