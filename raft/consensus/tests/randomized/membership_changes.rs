//! A simulated operator that proposes random membership changes.

use quorate_consensus::{ChangeFormat, ChangeStep, ConfChange, ConfChangeError, StateRole, Transition};
use rand::RngExt as _;

use crate::world::World;

impl World {
    /// Proposes a random change, usually on a leader.
    pub(crate) fn change_membership(&mut self) {
        let at = if self.chance(95) { self.any_leader() } else { Some(self.any_node()) };
        let Some(at) = at.filter(|at| self.runs(*at)) else { return };
        let is_joint = self.nodes[at].status().membership.voters.is_joint();
        let change = if is_joint && self.chance(60) { ConfChange::leave_joint() } else { self.draw_change() };
        if self.propose_change(at, &change) && self.profile.transfers > 0 && self.chance(20) {
            // The target may no longer be a voter by the time it catches up.
            let to = self.any_node();
            self.transfer(at, self.nodes[to].id());
        }
        self.perhaps_act(at);
    }

    fn draw_change(&mut self) -> ConfChange {
        let transitions = [Transition::Auto, Transition::Implicit, Transition::Explicit];
        let transition = if self.chance(60) { Transition::Auto } else { transitions[self.dice(3)] };
        let count = if self.chance(50) { 1 } else { self.dice(3) + 1 };
        let steps: Vec<_> = (0..count).map(|_| self.draw_step()).collect();
        let format = [ChangeFormat::default(), ChangeFormat::V1 { id: 7 }, ChangeFormat::V2][self.dice(3)];
        ConfChange { format, ..ConfChange::of(steps, transition) }
    }

    fn draw_step(&mut self) -> ChangeStep {
        let at = self.any_node();
        let node = self.nodes[at].id();
        match self.random.random_range(0..8) {
            0..4 => ChangeStep::AddVoter(node),
            4..6 => ChangeStep::AddLearner(node),
            _ => ChangeStep::Remove(node),
        }
    }

    /// Proposes a change and returns whether it was accepted. If it is rejected, checks that the stated
    /// reason is true.
    pub(crate) fn propose_change(&mut self, at: usize, change: &ConfChange) -> bool {
        let status = self.nodes[at].status();
        self.note(format_args!("{} change {change:?}", status.id));
        let context = if self.chance(30) { "context" } else { "" };
        let Err(error) = self.nodes[at].raw().propose_conf_change_with_context(context, change) else {
            return true;
        };
        let (is_true, what) = match &error {
            ConfChangeError::NotLeader { leader } => {
                (status.role != StateRole::Leader && *leader == status.leader, "changes refused: not leader")
            }
            ConfChangeError::InFlight { index, applied } => {
                (index > applied && *applied == status.applied, "changes refused: in flight")
            }
            ConfChangeError::TermNotCommitted => {
                (status.hard_state.commit < status.last_index, "changes refused: term not committed")
            }
            ConfChangeError::TransferringLeadership { to } => {
                (self.leader_transfers.may_be_in_progress(status.id, *to), "changes refused: transferring")
            }
            ConfChangeError::Change(reason) => {
                (status.membership.after(change).as_ref() == Err(reason), "changes refused: no sense")
            }
            ConfChangeError::TooLarge { .. } | _ => panic!("this test does not know the error {error:?}"),
        };
        assert!(is_true, "{} refuses a change for no reason: {error}: {status:#?}", status.id);
        self.counts.count(what);
        false
    }

    /// Returns a random node that considers itself the leader, possibly a stale one.
    pub(crate) fn any_leader(&mut self) -> Option<usize> {
        let leaders: Vec<_> = (0..self.nodes.len()).filter(|at| self.nodes[*at].leads()).collect();
        if leaders.is_empty() { None } else { Some(leaders[self.dice(leaders.len())]) }
    }
}
