//! Changes the membership of the cluster for operators.
//!
//! A change is active as soon as its entry is given to the applier. The driver reports it as done when the state
//! machine has applied that entry and the change is [settled](crate::RawNode::settled). From then on, any majority of
//! the new voters can elect a leader.

pub(crate) mod goal;
pub(crate) mod operation;

use std::collections::VecDeque;

use slog::{debug, info};

use super::{Driver, requests::pending_proposals::PendingProposals};
use crate::{
    consensus::{
        AppliedConfChange, ChangeError, ConfChange, ConfChangeError, EntryId, Leadership, LogIndex,
        Membership, NodeId, StateRole,
    },
    runtime::{
        MembershipError,
        request::{
            completion::Completion,
            outcome::{Outcome, Refusal, RefusalReason, UnknownReason},
        },
    },
    util::push_exact::PushExact as _,
};
use goal::MembershipGoal;
use operation::{Limits, MembershipOperation, Next};

/// Requests of operators that are not finished yet.
pub(crate) struct MembershipChanges {
    /// The clients that wait for changes of membership.
    pub(crate) changes: PendingProposals,
    operation: Option<Box<(MembershipOperation, Completion<Membership>)>>,
    pub(crate) transfers: Vec<(NodeId, Completion<()>)>,
    /// Results that have to wait before they are reported.
    after_apply: VecDeque<(Due, AfterApply)>,
    /// Whether a change was applied that the published status does not show yet.
    is_unpublished: bool,
    /// The number of the `Ready` that is being processed.
    pub(crate) ready: u64,
    /// Everything up to this Ready is durable.
    pub(crate) written: u64,
    /// If the node is stopping: the tick in which it stops at the latest.
    pub(crate) stop_deadline: Option<u64>,
    /// Whether a node that is stopping waits for the end of a transfer.
    pub(crate) is_handing_over: bool,
}

/// The conditions for reporting a result. All of them must be true.
#[derive(Clone, Copy)]
struct Due {
    /// The state machine has applied this entry.
    applied: LogIndex,
    /// This `Ready` is durable. A node that was removed may be shut down as soon as the operator is told. If this node
    /// then forgot the change in a crash, it would still count on the removed node.
    written: u64,
    /// The changes of membership up to this entry are settled.
    settled: LogIndex,
}

enum AfterApply {
    /// The result of the change of membership at this entry, and the client that waits for it.
    Change(EntryId, Result<Membership, ChangeError>, Option<Completion<Membership>>),
    Leadership(Leadership),
    /// The membership was as requested before anything was done.
    Unchanged(Membership, Completion<Membership>),
}

impl MembershipChanges {
    pub(crate) fn new(changes: PendingProposals) -> Self {
        Self {
            changes,
            operation: None,
            transfers: Vec::new(),
            after_apply: VecDeque::new(),
            is_unpublished: false,
            ready: 0,
            written: 0,
            stop_deadline: None,
            is_handing_over: false,
        }
    }

    /// Returns whether results are waiting for entries to be applied.
    pub(crate) fn awaits_applied(&self) -> bool {
        !self.after_apply.is_empty()
    }

    /// Returns whether there are no open requests.
    pub(crate) fn is_idle(&self) -> bool {
        self.operation.is_none()
            && self.transfers.is_empty()
            && self.after_apply.is_empty()
            && self.changes.len() == 0
            && self.stop_deadline.is_none()
    }

    /// Frees the memory that is reserved for future requests.
    pub(crate) fn shrink(&mut self) {
        self.after_apply.shrink_to_fit();
    }

    /// Drops all requests because the node stops. Dropping a [`Completion`] tells its client.
    pub(crate) fn end_all(&mut self) {
        self.changes.end_all();
        self.operation = None;
        self.transfers.clear();
        self.after_apply.clear();
    }

    /// Performs the next step of the operation. If this is a proposal, returns it to the caller.
    fn settle_operation(&mut self, next: Next, leader: Option<NodeId>) -> Option<ConfChange> {
        match next {
            Next::Wait => None,
            Next::Propose(change) => Some(change),
            Next::End(outcome) => {
                if let Some((_, completion)) = self.operation.take().map(|operation| *operation) {
                    completion.complete(outcome.or_leader(leader));
                }
                None
            }
        }
    }
}

impl Driver {
    /// Proposes a change of membership for a client: see
    /// [`Handle::change_membership`](crate::runtime::Handle::change_membership).
    pub(crate) fn change_membership(&mut self, change: &ConfChange, mut completion: Completion<Membership>) {
        let leader = self.raw.leader();
        if self.membership_changes.operation.is_some() {
            let reason = RefusalReason::Membership(MembershipError::InProgress);
            return completion.complete(Outcome::refused(reason, leader));
        }
        match self.raw.propose_conf_change(change) {
            Ok(id) => {
                completion.mark_in_doubt();
                self.membership_changes.changes.wait_for_entries(id, completion.into(), self.counters.ticks);
            }
            Err(error) => completion.complete(Outcome::NotAccepted(Refusal::of_conf_change(error, leader))),
        }
    }

    /// Begins an operation on the membership for a client: see
    /// [`Handle::add_voter`](crate::runtime::Handle::add_voter).
    pub(crate) fn operate(&mut self, goal: &MembershipGoal, mut completion: Completion<Membership>) {
        let (leader, now) = (self.raw.leader(), self.counters.ticks);
        if self.raw.role() != StateRole::Leader {
            let refusal = Refusal::of_conf_change(ConfChangeError::NotLeader { leader }, leader);
            return completion.complete(Outcome::NotAccepted(refusal));
        }
        let in_progress = self.membership_changes.operation.as_deref();
        let end_before = |(operation, _): &(MembershipOperation, _)| {
            operation.end_before(goal, &self.raw.status().membership, now)
        };
        if let Some(end) = in_progress.and_then(end_before) {
            self.membership_changes.settle_operation(end, leader);
        }
        if self.membership_changes.operation.is_some() {
            let reason = RefusalReason::Membership(MembershipError::InProgress);
            return completion.complete(Outcome::refused(reason, leader));
        }
        let status = self.raw.status();
        let limits = Limits::new(&self.options, self.election_ticks());
        match MembershipOperation::plan(goal, &status, limits, now) {
            Err(reason) => completion.complete(Outcome::refused(reason, leader)),
            Ok(None) => {
                completion.mark_in_doubt();
                let due = Due { applied: LogIndex::ZERO, written: 0, settled: self.handed_out.index };
                let told = AfterApply::Unchanged(status.membership, completion);
                self.membership_changes.after_apply.push_exact((due, told));
                self.settle_membership_changes();
            }
            Ok(Some(operation)) => {
                completion.mark_in_doubt();
                self.membership_changes.operation = Some(Box::new((operation, completion)));
                self.advance_operation();
            }
        }
    }

    /// Processes one tick for all open requests.
    pub(crate) fn tick_membership_changes(&mut self) {
        let (now, timeout) = (self.counters.ticks, self.options.request_timeout_ticks(self.election_ticks()));
        self.membership_changes.changes.on_tick(now, timeout);
        self.advance_operation();
    }

    fn advance_operation(&mut self) {
        let (leader, now) = (self.raw.leader(), self.counters.ticks);
        let Some((operation, _)) = self.membership_changes.operation.as_deref_mut() else { return };
        let next = operation.on_tick(&self.raw.status(), now);
        let Some(change) = self.membership_changes.settle_operation(next, leader) else { return };
        let proposed = self.raw.propose_conf_change(&change);
        if let Err(error) = &proposed {
            debug!(self.logger, "{error} -> the operation on the membership has to wait");
        }
        let Some((operation, _)) = self.membership_changes.operation.as_deref_mut() else { return };
        let next = operation.on_proposed(proposed, now);
        self.membership_changes.settle_operation(next, leader);
    }

    /// Handles a committed change of membership, which the core has put in effect.
    pub(crate) fn on_conf_change(
        &mut self,
        change: AppliedConfChange,
        waiter: Option<Completion<Membership>>,
    ) {
        let AppliedConfChange { id, result, .. } = change;
        self.membership_changes.is_unpublished = true;
        // After a restart, old changes are applied again. Do not log them again.
        if id.index > self.known_before {
            match &result {
                Ok(membership) => {
                    info!(self.logger, # "membership", "the members of the cluster are now {membership}");
                }
                Err(error) => {
                    info!(self.logger, "refused a change of the membership: {error}"; "change" => %id);
                }
            }
        }
        // A refused change has not changed anything, so there is nothing to settle.
        let settled = if result.is_ok() { id.index } else { LogIndex::ZERO };
        let told = AfterApply::Change(id, result, waiter);
        let due = Due { applied: id.index, written: self.membership_changes.ready, settled };
        self.membership_changes.after_apply.push_exact((due, told));
    }

    /// Returns whether a change of the membership was applied since the last call.
    pub(crate) fn take_membership_change(&mut self) -> bool {
        std::mem::take(&mut self.membership_changes.is_unpublished)
    }

    /// Ends the current operation if this node has lost its leadership, because an operation belongs to one leader. But
    /// first reports the results of all entries that the applier was given before.
    pub(crate) fn record_leadership(&mut self, leadership: Leadership) {
        let told = AfterApply::Leadership(leadership);
        let due = Due { applied: self.handed_out.index, written: 0, settled: LogIndex::ZERO };
        self.membership_changes.after_apply.push_exact((due, told));
        self.settle_membership_changes();
    }

    /// Reports all results whose conditions are true now.
    pub(crate) fn settle_membership_changes(&mut self) {
        let (applied, written, settled) = (self.applied, self.membership_changes.written, self.raw.settled());
        // Only the leader learns whether a change is settled. So another node need not wait for that.
        let leads = self.raw.role() == StateRole::Leader;
        let is_due = |(due, _): &(Due, AfterApply)| {
            due.applied <= applied && due.written <= written && (due.settled <= settled || !leads)
        };
        while self.membership_changes.after_apply.front().is_some_and(is_due)
            && let Some((due, told)) = self.membership_changes.after_apply.pop_front()
        {
            let is_settled = due.settled <= settled;
            match told {
                AfterApply::Change(id, result, waiter) if is_settled => {
                    self.on_change_applied(id, &result, waiter);
                }
                AfterApply::Unchanged(membership, completion) if is_settled => {
                    completion.complete(Outcome::Applied(membership));
                }
                AfterApply::Change(_, _, Some(completion)) | AfterApply::Unchanged(_, completion) => {
                    completion.complete(Outcome::Unknown(UnknownReason::LeadershipLost));
                }
                // If this change belongs to an operation, that ends with the change of leadership that follows.
                AfterApply::Change(_, _, None) => {}
                AfterApply::Leadership(leadership) => self.on_leadership_after_apply(leadership),
            }
        }
    }

    fn on_change_applied(
        &mut self,
        id: EntryId,
        result: &Result<Membership, ChangeError>,
        waiter: Option<Completion<Membership>>,
    ) {
        let (leader, now) = (self.raw.leader(), self.counters.ticks);
        if let Some(completion) = waiter {
            completion.complete(match result {
                Ok(membership) => Outcome::Applied(membership.clone()),
                Err(error) => Outcome::refused(RefusalReason::ConfChange((*error).into()), leader),
            });
        }
        let Some((operation, _)) = self.membership_changes.operation.as_deref_mut() else { return };
        let next = operation.on_change_applied(id, result, now);
        self.membership_changes.settle_operation(next, leader);
    }

    fn on_leadership_after_apply(&mut self, leadership: Leadership) {
        let Some((operation, _)) = self.membership_changes.operation.as_deref() else { return };
        let next = operation.on_leadership(leadership);
        self.membership_changes.settle_operation(next, leadership.leader);
    }
}
