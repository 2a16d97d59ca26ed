//! Changes of membership, from their proposal until their clients are told.
//!
//! A change is active as soon as its entry is given to the applier. It is reported as done when the state
//! machine has applied that entry and the change is [settled](crate::consensus::RawNode::settled). From then
//! on, any majority of the new voters can elect a leader.

use slog::info;

use super::context::Context;
use crate::{
    consensus::{
        AppliedConfChange, ConfChange, ConfChangeError, EntryId, LogIndex, Membership, RawNode, ReadId,
        Ready, StateRole, Verification,
    },
    request::{
        outcome::{MembershipError, Outcome, Rejection, RejectionReason, UnknownReason},
        ticket::Completion,
    },
};

/// A request to change the membership.
pub(crate) struct MembershipChange {
    /// The membership from which the change was planned. It is refused if that is not the active one any
    /// more.
    pub(crate) planned_from: Option<Membership>,
    /// `None` only confirms that the active membership is the latest one, and waits until it is settled.
    pub(crate) change: Option<ConfChange>,
    pub(crate) completion: Completion<Membership>,
}

pub(crate) struct MembershipChanges {
    /// Each client with the last tick in which it waits.
    pending: Vec<(Stage, Completion<Membership>, u64)>,
    /// The commit index that the node knew when it was started.
    commit_at_start: LogIndex,
}

enum Stage {
    /// Nothing had to be changed as of the entry at `index`. A quorum must confirm that no later leader
    /// could have made a change.
    Verifying { read: ReadId, membership: Membership, index: LogIndex },
    /// The change is in the log.
    InLog(EntryId),
    /// The joint configuration of the change is active. The leader leaves it by itself.
    Leaving,
    /// The membership is active since the entry at `index`. If there was a change, its `Ready` must be durable
    /// too, because a node that was removed may be shut down as soon as the client has its response. If this node
    /// then forgot the change in a crash, it would still count on the removed node.
    Active { membership: Membership, index: LogIndex, ready: Option<u64> },
}

impl MembershipChanges {
    pub(super) const fn new(commit_at_start: LogIndex) -> Self {
        Self { pending: Vec::new(), commit_at_start }
    }

    /// Proposes a change. `dispatched` is the last entry that the applier was given.
    pub(crate) fn propose(
        &mut self,
        request: MembershipChange,
        raw: &mut RawNode,
        dispatched: LogIndex,
        context: &Context,
    ) {
        let MembershipChange { planned_from, change, mut completion } = request;
        let leader = raw.leader();
        let membership = raw.membership().clone();
        if raw.role() != StateRole::Leader {
            let rejection = Rejection::of_conf_change(ConfChangeError::NotLeader { leader }, leader);
            return completion.complete(Outcome::Rejected(rejection));
        }
        if planned_from.is_some_and(|planned_from| planned_from != membership) {
            let reason = RejectionReason::Membership(MembershipError::Outdated);
            return completion.complete(Outcome::rejected(reason, leader));
        }
        let stage = if let Some(change) = change {
            raw.propose_conf_change(&change).map(Stage::InLog)
        } else if let Err(error) = raw.check_conf_change() {
            Err(error)
        } else if let Ok(read) = raw.verify_leader() {
            Ok(Stage::Verifying { read, membership, index: dispatched })
        } else {
            return completion.complete(Outcome::rejected(RejectionReason::Busy, leader));
        };
        match stage {
            Ok(stage) => {
                completion.mark_in_doubt();
                self.pending.push((stage, completion, context.now() + context.request_timeout()));
            }
            Err(error) => completion.complete(Outcome::Rejected(Rejection::of_conf_change(error, leader))),
        }
    }

    /// Handles the committed changes in `ready`, which the core has put in effect, and then a change of
    /// leadership.
    pub(crate) fn on_ready(&mut self, ready: &Ready, raw: &RawNode, context: &Context) {
        for AppliedConfChange { id, result, .. } in &ready.conf_changes {
            let is_own = |stage: &Stage| matches!(stage, Stage::InLog(own) if own == id);
            // After a restart, old changes are applied again. Do not log them again.
            let is_new = id.index > self.commit_at_start;
            match result {
                Ok(membership) => {
                    if is_new {
                        info!(context.logger(), # "membership", "the members of the cluster are now {membership}");
                    }
                    for (stage, ..) in &mut self.pending {
                        if is_own(stage) || matches!(stage, Stage::Leaving) {
                            *stage = if membership.voters.is_joint() && membership.auto_leave {
                                Stage::Leaving
                            } else {
                                Stage::Active {
                                    membership: membership.clone(),
                                    index: id.index,
                                    ready: Some(ready.number),
                                }
                            };
                        }
                    }
                }
                Err(error) => {
                    if is_new {
                        info!(context.logger(), "refused a change of the membership: {error}"; "change" => %id);
                    }
                    let rejection =
                        Outcome::rejected(RejectionReason::ConfChange((*error).into()), raw.leader());
                    self.end_if(|stage, _| is_own(stage), &rejection);
                }
            }
        }
        // Only a leader has clients here, and a new leader does not know about them.
        if ready.leadership.is_some_and(|leadership| leadership.role != StateRole::Leader) {
            let lost = Outcome::Unknown(UnknownReason::LeadershipLost);
            self.end_if(|stage, _| !matches!(stage, Stage::Active { .. }), &lost);
        }
    }

    /// Handles the answer of a quorum. If it was lost, the client waits for its deadline.
    pub(crate) fn on_verification(&mut self, answer: Verification) {
        for (stage, ..) in &mut self.pending {
            if let Stage::Verifying { read, membership, index } = stage
                && *read == answer.id
                && answer.is_confirmed
            {
                *stage = Stage::Active { membership: membership.clone(), index: *index, ready: None };
            }
        }
    }

    /// Tells the clients whose changes are done. `persisted` is the number of the last `Ready` that is
    /// durable.
    pub(crate) fn settle(&mut self, raw: &RawNode, applied: LogIndex, persisted: u64) {
        for (stage, completion, deadline) in std::mem::take(&mut self.pending) {
            if let Stage::Active { membership, index, ready } = &stage
                && *index <= applied
                && ready.is_none_or(|ready| ready <= persisted)
            {
                if *index <= raw.settled() {
                    completion.complete(Outcome::Applied(membership.clone()));
                    continue;
                }
                // Only the leader learns whether a change is settled.
                if raw.role() != StateRole::Leader {
                    completion.complete(Outcome::Unknown(UnknownReason::LeadershipLost));
                    continue;
                }
            }
            self.pending.push((stage, completion, deadline));
        }
    }

    pub(super) fn on_tick(&mut self, now: u64) {
        self.end_if(|_, deadline| now > deadline, &Outcome::Unknown(UnknownReason::Undecided));
    }

    /// Tells `outcome` to each client whose stage and deadline meet the `condition`.
    fn end_if(&mut self, condition: impl Fn(&Stage, u64) -> bool, outcome: &Outcome<Membership>) {
        for (_, completion, _) in
            self.pending.extract_if(.., |(stage, _, deadline)| condition(stage, *deadline))
        {
            completion.complete(outcome.clone());
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }
}
