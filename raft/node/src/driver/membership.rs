//! Tracks membership changes from proposal to client response.
//!
//! A change becomes active as soon as its entry is dispatched to the applier. It is reported as complete once
//! the state machine has applied the entry and the change is [settled](crate::consensus::RawNode::settled).
//! From then on, any majority of the new voters can elect a leader.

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
    /// The membership that the change was planned against. The change is rejected if this is no longer the
    /// active membership.
    pub(crate) planned_from: Option<Membership>,
    /// With `None`, the request only confirms that the active membership is the latest, and waits for it to
    /// settle.
    pub(crate) change: Option<ConfChange>,
    pub(crate) completion: Completion<Membership>,
}

pub(crate) struct MembershipChanges {
    /// Pending requests, each with its deadline tick.
    pending: Vec<(Stage, Completion<Membership>, u64)>,
    /// The node's commit index at startup.
    commit_at_start: LogIndex,
}

enum Stage {
    /// No change was needed as of `index`. A quorum must confirm that no newer leader could have changed the
    /// membership.
    Verifying { read: ReadId, membership: Membership, index: LogIndex },
    /// The change is in the log.
    InLog(EntryId),
    /// The change's joint configuration is active. The leader will leave it automatically.
    Leaving,
    /// The membership has been active since `index`. If the request changed it, the response also waits until
    /// the change's `Ready` is durable, because a removed node may be shut down as soon as the client gets
    /// its response. If this node then lost the change in a crash, it would still rely on the removed node
    /// for a quorum.
    Active { membership: Membership, index: LogIndex, ready: Option<u64> },
}

impl MembershipChanges {
    pub(super) const fn new(commit_at_start: LogIndex) -> Self {
        Self { pending: Vec::new(), commit_at_start }
    }

    /// Proposes a membership change. `dispatched` is the last entry dispatched to the applier.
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

    /// Handles the committed membership changes in `ready`, which the core has already activated, and then
    /// any leadership change.
    pub(crate) fn on_ready(&mut self, ready: &Ready, raw: &RawNode, context: &Context) {
        for AppliedConfChange { id, result, .. } in &ready.conf_changes {
            let is_own = |stage: &Stage| matches!(stage, Stage::InLog(own) if own == id);
            // Do not log old changes that are replayed after a restart.
            let is_new = id.index > self.commit_at_start;
            match result {
                Ok(membership) => {
                    if is_new {
                        info!(context.logger(), # "membership", "cluster membership changed to {membership}");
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
                        info!(context.logger(), "rejected a membership change: {error}"; "change" => %id);
                    }
                    let rejection =
                        Outcome::rejected(RejectionReason::ConfChange((*error).into()), raw.leader());
                    self.end_if(|stage, _| is_own(stage), &rejection);
                }
            }
        }
        // Only a leader has pending requests, and the next leader will not know about them.
        if ready.leadership.is_some_and(|leadership| leadership.role != StateRole::Leader) {
            let lost = Outcome::Unknown(UnknownReason::LeadershipLost);
            self.end_if(|stage, _| !matches!(stage, Stage::Active { .. }), &lost);
        }
    }

    /// Handles the result of a leadership check. If the check failed, the request waits until its deadline.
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

    /// Responds to the clients whose changes are complete. `persisted` is the number of the last durable
    /// `Ready`.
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

    /// Completes with `outcome` every request whose stage and deadline satisfy `condition`.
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
