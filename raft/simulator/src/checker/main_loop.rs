//! Checks what a node has done in one turn of its loop.

use std::time::Duration;

use super::{
    Checker,
    invariants::{MONOTONIC, ONE_VOTE},
    model::node::Observed,
    state_machines::ApplyInput,
};
use crate::{
    counts::{Count, Counts},
    trace::{Trace, What},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{
    HardState, LogIndex, Membership, NodeId, StateRole, Term,
    internals::{ApplyJob, Driver, WriteJob},
};

/// After how many turns of a node its complete state is checked. This takes time, so it is not done after every turn.
const FULL_CHECK_INTERVAL: u64 = 64;

/// What a driver has done in one turn, before any of it is executed or sent.
pub(crate) struct Turn<'a> {
    pub(crate) driver: &'a Driver,
    pub(crate) writes: &'a [WriteJob],
    pub(crate) applies: &'a [ApplyJob],
}

/// The visible state of a node.
pub(super) struct NodeView<'a> {
    pub(super) hard_state: HardState,
    pub(super) role: StateRole,
    pub(super) leader: Option<NodeId>,
    pub(super) membership: &'a Membership,
}

/// The state of a node before this turn.
pub(super) struct Before {
    pub(super) hard_state: HardState,
    pub(super) role: Option<StateRole>,
    pub(super) leads: Option<Term>,
    pub(super) effective: LogIndex,
}

impl Checker {
    /// Checks one turn of a node's loop.
    pub(crate) fn on_turn(
        &mut self,
        id: NodeId,
        now: Duration,
        turn: &Turn<'_>,
        trace: &mut Trace,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        let raw = turn.driver.raw();
        let (hard_state, role, leader) = (raw.hard_state(), raw.role(), raw.leader());
        let shown = NodeView { hard_state, role, leader, membership: raw.membership() };
        let node = self.node(id);
        record_change(id, now, node, &shown, trace);
        node.turns += 1;
        let is_time_to_look = node.turns.is_multiple_of(FULL_CHECK_INTERVAL);
        let handed_out = turn.applies.iter().filter_map(|job| match job {
            ApplyJob::Apply(batch) => Some(ApplyInput::Entries(&batch.runs)),
            ApplyJob::Restore { last, .. } => Some(ApplyInput::Snapshot(*last)),
            ApplyJob::Answer(_)
            | ApplyJob::Rebuild(_)
            | ApplyJob::BeginSnapshot(_)
            | ApplyJob::Export(_)
            | ApplyJob::Sync => None,
        });
        self.see(id, &shown, turn.writes, handed_out, counts)?;
        self.check_specification(id)?;
        if is_time_to_look { self.limits.check_status(&raw.status()) } else { Ok(()) }
    }

    /// Checks everything that a turn shows. Later checks rely on earlier ones.
    pub(super) fn see<'a>(
        &mut self,
        id: NodeId,
        shown: &NodeView<'_>,
        writes: &[WriteJob],
        handed_out: impl Iterator<Item = ApplyInput<'a>>,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        let before = self.look_at(id, shown, counts)?;
        let mut elected = None;
        if shown.role == StateRole::Leader {
            elected = self.record_leader(id, shown.hard_state.term)?;
        }
        for write in writes {
            elected = self.stage(id, &before, shown, write)?.or(elected);
        }
        let is_news = self.record_commit(id, &before, shown, counts)?;
        for given in handed_out {
            self.on_apply_job(id, shown.hard_state.commit, &given, counts)?;
        }
        if let Some(term) = elected {
            self.check_elected(id, term, &before, counts)?;
        }
        if is_news {
            self.check_is_on_quorum(id, shown.hard_state.commit, &before)?;
        }
        self.record_knowledge(id, shown);
        self.check_effective(id, &before, shown)
    }

    fn look_at(
        &mut self,
        id: NodeId,
        shown: &NodeView<'_>,
        counts: &mut Counts,
    ) -> Result<Before, BrokenGuarantee> {
        let node = self.node(id);
        let (leads, effective) = (node.leads(), node.effective());
        let was = std::mem::replace(&mut node.hard_state, shown.hard_state);
        let role = node.role.replace(shown.role);
        node.leader = shown.leader;
        let now = shown.hard_state;
        let is_forward = was.term <= now.term && was.commit <= now.commit;
        ensure(is_forward, MONOTONIC, || format!("the hard state goes back: {was:?} -> {now:?}"))?;
        if was.term < now.term || was.vote.is_none() {
            if now.vote == Some(id) {
                counts.count(Count::Elections);
            }
        } else {
            ensure(was.vote == now.vote, ONE_VOTE, || {
                format!("{id} changes its vote within a term: {was:?} -> {now:?}")
            })?;
        }
        Ok(Before { hard_state: was, role, leads, effective })
    }
}

fn record_change(id: NodeId, now: Duration, node: &Observed, shown: &NodeView<'_>, trace: &mut Trace) {
    let (was, is) = (node.hard_state, shown.hard_state);
    if was.term != is.term || (node.role, node.leader) != (Some(shown.role), shown.leader) {
        trace.record(now, Some(id), What::Role { term: is.term, role: shown.role, leader: shown.leader });
    }
    if was.commit != is.commit {
        trace.record(now, Some(id), What::Committed(is.commit));
    }
}
