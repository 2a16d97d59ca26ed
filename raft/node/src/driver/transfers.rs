//! Transfers leadership (thesis §3.10), either at an operator's request or when this node cannot continue as
//! the leader.

use slog::{debug, info, warn};

use super::{contacts::Contacts, context::Context, dispatch::Dispatch};
use crate::{
    consensus::{
        LogIndex, NodeId, RawNode, Read, ReadId, ReadOutcome, StateRole, Transfer, TransferError,
        TransferOutcome,
    },
    request::{
        outcome::{Outcome, Rejection, RejectionReason},
        ticket::Completion,
    },
};

#[derive(Default)]
pub(crate) struct Transfers {
    /// Pending transfer requests with their targets, oldest first.
    requested: Vec<(NodeId, Completion<()>)>,
    /// Requests whose target appears to be the leader already, each with the read that must confirm this and
    /// a deadline tick.
    verifying: Vec<(ReadId, Completion<()>, u64)>,
    /// An index that another voter has completed but this leader has not, and the tick at which the leader
    /// noticed.
    lag: Option<(LogIndex, u64)>,
    /// The last tick at which the state machine was slow to take a snapshot. The resulting lag outlasts the call.
    slow_snapshot_at: Option<u64>,
    /// The last transfer's target, if the transfer timed out. That node may be unable to win an election.
    failed_target: Option<NodeId>,
    /// During shutdown, the tick by which the node must stop.
    stop_deadline: Option<u64>,
    /// Whether a stopping node is waiting for its leadership transfer to complete.
    awaits_transfer: bool,
}

/// Why a leader gives up its leadership.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferReason {
    Stop,
    DiskFull,
    /// The state machine is stuck, or lags far behind another voter's.
    Slow,
    /// Like `Slow`, during or soon after a slow snapshot.
    SlowSnapshot,
}

impl Transfers {
    /// Transfers leadership to `to` for a client: see
    /// [`Handle::transfer_leader`](crate::Handle::transfer_leader).
    pub(crate) fn request(
        &mut self,
        to: NodeId,
        mut completion: Completion<()>,
        raw: &mut RawNode,
        context: &Context,
    ) {
        let leader = raw.leader();
        let leads = raw.role() == StateRole::Leader;
        if leader == Some(to) {
            if leads && raw.transfer_leader(to).is_ok() {
                debug!(
                    context.logger(),
                    "canceling the leadership transfer because this node was asked to remain the leader"
                );
            }
            return match raw.read_index() {
                Ok(read) => self.verifying.push((read, completion, context.now() + context.election_ticks)),
                Err(_) => completion.complete(Outcome::rejected(RejectionReason::Busy, leader)),
            };
        }
        // A follower rejects the request: it could forward it to the leader, but would never learn the
        // result.
        let begun = if leads { raw.transfer_leader(to) } else { Err(TransferError::NotLeader { leader }) };
        match begun {
            Ok(()) => {
                completion.mark_in_doubt();
                self.requested.push((to, completion));
            }
            Err(error) => completion.complete(Outcome::Rejected(Rejection::of_transfer(error, leader))),
        }
    }

    /// Handles the read that confirms the current leader. If the read was lost, the request waits until its
    /// deadline.
    pub(crate) fn on_read(&mut self, read: Read) {
        if read.outcome != ReadOutcome::Lost {
            for (_, completion, _) in self.verifying.extract_if(.., |(id, ..)| *id == read.id) {
                completion.complete(Outcome::Applied(()));
            }
        }
    }

    pub(super) fn on_tick(&mut self, now: u64) {
        for (_, completion, _) in self.verifying.extract_if(.., |(.., deadline)| now > *deadline) {
            completion.complete(Outcome::rejected(
                RejectionReason::NotTransferred(TransferOutcome::TimedOut),
                None,
            ));
        }
    }

    /// Handles a completed or failed leadership transfer.
    pub(crate) fn on_end(&mut self, transfer: Transfer, leader: Option<NodeId>) {
        let Transfer { to, outcome } = transfer;
        // A stopping node no longer waits for the transfer, unless it was canceled: `begin_stop` may have
        // replaced it with a transfer to another node.
        if outcome != TransferOutcome::Cancelled {
            self.awaits_transfer = false;
        }
        self.failed_target = if outcome == TransferOutcome::TimedOut { Some(to) } else { None };
        // With several transfers to the same target, the outcome belongs to the oldest.
        if let Some((_, completion)) = self.requested.extract_if(.., |(target, _)| *target == to).next() {
            completion.complete(if outcome == TransferOutcome::Done {
                Outcome::Applied(())
            } else {
                Outcome::rejected(RejectionReason::NotTransferred(outcome), leader)
            });
        }
    }

    /// Prepares to stop. Continue to drive the node until it [may stop](Self::may_stop).
    pub(crate) fn begin_stop(&mut self, raw: &mut RawNode, contacts: &Contacts, context: &Context) {
        if !self.is_stopping() {
            self.stop_deadline = Some(context.now() + u64::from(context.options.stop_transfer_ticks));
            if context.options.stop_transfer_ticks > 0 {
                self.transfer_to_successor(TransferReason::Stop, raw, contacts, context);
            }
        }
    }

    /// Transfers leadership if another voter would respond to clients much sooner. A slow leader keeps
    /// sending heartbeats, so no other node would start an election. A command or a sync that is slow on
    /// every node does not trigger a transfer.
    pub(super) fn transfer_leadership_if_slow(
        &mut self,
        raw: &mut RawNode,
        dispatch: &Dispatch,
        contacts: &Contacts,
        context: &Context,
    ) {
        if dispatch.is_in_slow_snapshot(context) {
            self.slow_snapshot_at = Some(context.now());
        }
        let lag = self.lag.take().filter(|(index, _)| dispatch.completed() < *index);
        let Some((_, theirs)) = contacts.successor(None, raw, context) else { return };
        let Some(theirs) = theirs else {
            // Keep the lag, or voters that are often busy would never replace a hung leader.
            self.lag = lag;
            return;
        };
        let (index, since) = lag.unwrap_or((theirs, context.now()));
        // A voter's index decreases when its own sync turns out to be slow.
        let index = index.min(theirs);
        let is_behind = context.now() >= since + context.stall_ticks() && dispatch.completed() < index;
        // Lag alone misses a leader that hangs in a query while no commands arrive.
        let is_stuck =
            dispatch.is_stuck_without_lag(context.stall_ticks()) && theirs >= raw.hard_state().commit;
        if is_behind || is_stuck {
            let is_recent = |tick| context.now() <= tick + 2 * context.stall_ticks();
            let reason = if self.slow_snapshot_at.is_some_and(is_recent) {
                TransferReason::SlowSnapshot
            } else {
                TransferReason::Slow
            };
            self.transfer_to_successor(reason, raw, contacts, context);
        } else {
            self.lag = Some((index, since));
        }
    }

    /// Transfers leadership if this node is the leader and another voter is reachable.
    pub(super) fn transfer_to_successor(
        &mut self,
        reason: TransferReason,
        raw: &mut RawNode,
        contacts: &Contacts,
        context: &Context,
    ) {
        if reason == TransferReason::Stop {
            self.awaits_transfer = false;
            self.failed_target = None;
        }
        let Some((to, _)) = contacts.successor(self.failed_target, raw, context) else { return };
        let logger = context.logger();
        match (reason, raw.transfer_leader(to)) {
            (TransferReason::Stop, Ok(()) | Err(TransferError::InProgress { .. })) => {
                info!(logger, # "election", "transferring leadership to {to} before this node stops");
                self.awaits_transfer = true;
            }
            (TransferReason::DiskFull, Ok(())) => {
                debug!(logger, "transferring leadership because the storage is full"; "to" => %to);
            }
            (TransferReason::SlowSnapshot, Ok(())) => warn!(
                logger,
                "transferring leadership to {to} because the local state machine fell behind while \
                 copying its state for a snapshot; make that fast, for example with persistent maps"
            ),
            (TransferReason::Slow, Ok(())) => warn!(
                logger,
                "transferring leadership to {to} because the local state machine is stuck or lagging; \
                 check for an overloaded host or a slow disk"
            ),
            (_, Err(error)) => debug!(logger, "not transferring leadership: {error}"),
        }
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        self.stop_deadline.is_some()
    }

    /// Returns whether the node is stopping, and its leadership transfer is still in progress.
    pub(crate) const fn is_transferring_before_stop(&self) -> bool {
        self.awaits_transfer
    }

    /// Returns whether a stopping node can stop now. `is_drained` indicates whether it has responded to all
    /// its clients.
    pub(super) fn may_stop(&self, is_drained: bool, now: u64) -> bool {
        self.stop_deadline.is_some_and(|deadline| now >= deadline || (is_drained && !self.awaits_transfer))
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.requested.is_empty() && self.verifying.is_empty() && !self.is_stopping()
    }
}
