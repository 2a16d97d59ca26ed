//! Checks leadership guards and their fencing tokens, with a resource that only the leader may write to.

use std::collections::BTreeMap;

use super::{
    Checker,
    invariants::{FENCING, ONE_GUARD},
};
use crate::{
    counts::{Count, Counts},
    plan::{Action, Plan},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{FencingToken, NodeId, Term};

/// The largest allowed difference between a clock's rate and true time, in millionths, if no clock is faulty. If the
/// rates differed by a seventh, three quarters of an election timeout on the slowest clock would be as long as a whole
/// one on the fastest.
const RATE_MAX: i32 = 100_000;

/// What the checker knows about guards.
pub(super) struct Guards {
    /// Whether all clocks keep the bound that guards rely on.
    clocks_agree: bool,
    /// The guards that have started on each node and have not ended.
    held: BTreeMap<NodeId, FencingToken>,
    /// The latest guard that has started, and its node.
    latest: Option<(FencingToken, NodeId)>,
    /// The state of the resource: the greatest token that it has seen.
    greatest: Option<FencingToken>,
    /// The latest term whose leader has written to the resource. The resource itself does not know it.
    written_in: Term,
}

/// A guard that starts, with what is known about its node and the others.
pub(crate) struct StartedGuard {
    pub(crate) token: FencingToken,
    /// The term that the node leads, if it is a leader.
    pub(crate) term: Option<Term>,
    /// The epoch of the node's state before it was elected.
    pub(crate) epoch_before: u64,
    /// The other nodes that hold a guard at this moment.
    pub(crate) others: Vec<NodeId>,
}

impl Guards {
    pub(super) fn of(plan: &Plan) -> Self {
        let goes_wrong = |action: &Action| {
            matches!(action, Action::ClockRate { .. } | Action::ClockJump { .. } | Action::ClockStop { .. })
        };
        let are_right = !plan.actions.iter().any(|planned| goes_wrong(&planned.action))
            && plan.clock_rates.iter().all(|rate| rate.abs() <= RATE_MAX);
        // Lease reads have stricter requirements for clocks than guards, and plans with lease reads fulfill them.
        let clocks_agree = are_right || plan.nodes.lease_reads;
        Self { clocks_agree, held: BTreeMap::new(), latest: None, greatest: None, written_in: Term::ZERO }
    }
}

impl Checker {
    /// Checks a guard that starts on a node.
    pub(crate) fn on_guard_started(
        &mut self,
        id: NodeId,
        started: &StartedGuard,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        counts.count(Count::Guards);
        let StartedGuard { token, term, epoch_before, others } = started;
        let token = *token;
        let Guards { clocks_agree, held, latest, .. } = &mut self.guards;
        ensure(term.is_some(), ONE_GUARD, || {
            format!("{id} gets a guard with the token {token}, but is not a leader")
        })?;
        ensure(token.epoch >= *epoch_before, FENCING, || {
            format!("a guard gets the token {token}, but epoch {epoch_before} has already begun")
        })?;
        let before = held.insert(id, token);
        ensure(before.is_none(), ONE_GUARD, || {
            format!("a guard starts with {token}, but the end of the guard {before:?} was not reported")
        })?;
        if !*clocks_agree {
            return Ok(());
        }
        ensure(others.is_empty(), ONE_GUARD, || {
            format!("{id} gets a guard while {others:?} still hold one")
        })?;
        let last = latest.replace((token, id));
        // A leader that was out of contact for a while continues with the same token.
        ensure(last.is_none_or(|last| last.0 < token || last == (token, id)), ONE_GUARD, || {
            format!("{id} gets the token {token}, which is not greater than the last one, {last:?}")
        })
    }

    /// Records that the guard of a node has ended.
    pub(crate) fn on_guard_ended(&mut self, id: NodeId, token: FencingToken) -> Result<(), BrokenGuarantee> {
        let ended = self.guards.held.remove(&id);
        ensure(ended == Some(token), ONE_GUARD, || {
            format!("the end of the guard {token} is reported, but {ended:?} had started")
        })
    }

    /// Checks a write that reaches the resource. The write was begun under a guard when its node led `term`, which may
    /// be long ago.
    ///
    /// The resource decides by the token alone, and the decision must be right even if the clocks are wrong. It must
    /// not accept a write of an earlier leader after a later leader has written, and must never refuse a new leader.
    pub(crate) fn on_guarded_write(
        &mut self,
        term: Term,
        token: FencingToken,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        let Guards { greatest, written_in, .. } = &mut self.guards;
        let is_taken = greatest.is_none_or(|greatest| token >= greatest);
        ensure(!is_taken || term >= *written_in, FENCING, || {
            format!(
                "the resource accepts {token} of the leader of term {term}, after the leader \
                 of term {written_in} has written"
            )
        })?;
        ensure(is_taken || term <= *written_in, FENCING, || {
            format!(
                "the resource refuses {token} of the latest leader, in term {term}, because of {greatest:?}"
            )
        })?;
        if is_taken {
            (*greatest, *written_in) = (Some(token), term);
        } else {
            counts.count(Count::GuardedWritesRefused);
        }
        Ok(())
    }

    /// Removes the guard of a node whose process has ended, together with the thread that held the guard.
    pub(super) fn forget_guard_of(&mut self, id: NodeId) -> Option<FencingToken> {
        self.guards.held.remove(&id)
    }
}
