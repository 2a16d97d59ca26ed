//! Transfers leadership (thesis §3.10): when an operator asks for it, and when this node cannot go on
//! leading.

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
    /// The clients that wait for a transfer to a node, oldest first.
    requested: Vec<(NodeId, Completion<()>)>,
    /// The clients whose target seems to lead already, each with the read that must confirm this, and the
    /// last tick in which it waits.
    verifying: Vec<(ReadId, Completion<()>, u64)>,
    /// An entry that another voter has applied before this leader, and the tick in which that was noticed.
    lag: Option<(LogIndex, u64)>,
    /// The target of the last transfer, if that has timed out. It may be unable to win an election.
    failed_target: Option<NodeId>,
    /// If the node is stopping: the tick in which it stops at the latest.
    stop_deadline: Option<u64>,
    /// Whether a node that is stopping waits for the end of a transfer.
    is_handing_over: bool,
}

/// Why a leader gives up its leadership.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HandOver {
    Stop,
    DiskFull,
    /// The state machine is stuck, or far behind that of another voter.
    Slow,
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
                debug!(context.logger(), "asked to stay the leader -> cancel the transfer of leadership");
            }
            return match raw.read_index() {
                Ok(read) => self.verifying.push((read, completion, context.now() + context.election_ticks)),
                Err(_) => completion.complete(Outcome::rejected(RejectionReason::Busy, leader)),
            };
        }
        // A follower could forward the request to the leader, but would never learn the result. So it
        // refuses.
        let begun = if leads { raw.transfer_leader(to) } else { Err(TransferError::NotLeader { leader }) };
        match begun {
            Ok(()) => {
                completion.mark_in_doubt();
                self.requested.push((to, completion));
            }
            Err(error) => completion.complete(Outcome::Rejected(Rejection::of_transfer(error, leader))),
        }
    }

    /// Handles the answer of a quorum. If it was lost, the client waits for its deadline.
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

    /// Handles the end of a transfer.
    pub(crate) fn on_end(&mut self, transfer: Transfer, leader: Option<NodeId>) {
        let Transfer { to, outcome } = transfer;
        // If this node is stopping, it does not wait any longer. A cancelled transfer does not count, because
        // `begin_stop` may have replaced it with a transfer to another node.
        if outcome != TransferOutcome::Cancelled {
            self.is_handing_over = false;
        }
        self.failed_target = if outcome == TransferOutcome::TimedOut { Some(to) } else { None };
        // If there are several transfers to the same target, the oldest one has ended.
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
                self.hand_over(HandOver::Stop, raw, contacts, context);
            }
        }
    }

    /// Transfers leadership if another voter would answer clients much sooner. The heartbeats of a slow
    /// leader go on, so no other node would start an election. A command that is slow everywhere is no
    /// reason.
    pub(super) fn transfer_leadership_if_slow(
        &mut self,
        raw: &mut RawNode,
        dispatch: &Dispatch,
        contacts: &Contacts,
        context: &Context,
    ) {
        let lag = self.lag.take().filter(|(index, _)| dispatch.applied < *index);
        let Some((_, theirs)) = contacts.successor(None, raw, context) else { return };
        let (index, since) = lag.unwrap_or((theirs, context.now()));
        let is_behind = context.now() >= since + context.stall_ticks() && theirs >= index;
        // Without commands, nobody gets ahead of a leader that hangs in a query. Nor of one whose sync hangs
        // on another thread.
        let is_stuck =
            dispatch.is_stuck_beside_commands(context.stall_ticks()) && theirs >= raw.hard_state().commit;
        if is_behind || is_stuck {
            self.hand_over(HandOver::Slow, raw, contacts, context);
        } else {
            self.lag = Some((index, since));
        }
    }

    /// Transfers leadership, if this node has it and another voter is reachable.
    pub(super) fn hand_over(
        &mut self,
        reason: HandOver,
        raw: &mut RawNode,
        contacts: &Contacts,
        context: &Context,
    ) {
        if reason == HandOver::Stop {
            self.is_handing_over = false;
            self.failed_target = None;
        }
        let Some((to, _)) = contacts.successor(self.failed_target, raw, context) else { return };
        let logger = context.logger();
        match (reason, raw.transfer_leader(to)) {
            (HandOver::Stop, Ok(()) | Err(TransferError::InProgress { .. })) => {
                info!(logger, # "election", "transferring leadership to {to} before this node stops");
                self.is_handing_over = true;
            }
            (HandOver::DiskFull, Ok(())) => {
                debug!(logger, "storage is full -> try to transfer leadership"; "to" => %to);
            }
            (HandOver::Slow, Ok(())) => warn!(
                logger,
                "the state machine is stuck, or far behind that of {to} -> transfer leadership to it; check \
                 whether this machine is overloaded, or its disk slow"
            ),
            (_, Err(error)) => debug!(logger, "{error} -> do not transfer leadership"),
        }
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        self.stop_deadline.is_some()
    }

    /// Returns whether the node is stopping, and its leadership transfer is still in progress.
    pub(crate) const fn is_transferring_before_stop(&self) -> bool {
        self.is_handing_over
    }

    /// Returns whether a node that is stopping can stop now. `is_drained` says whether it has answered its
    /// clients.
    pub(super) fn may_stop(&self, is_drained: bool, now: u64) -> bool {
        self.stop_deadline.is_some_and(|deadline| now >= deadline || (is_drained && !self.is_handing_over))
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.requested.is_empty() && self.verifying.is_empty() && !self.is_stopping()
    }
}
