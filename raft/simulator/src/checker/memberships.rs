//! The memberships that the cluster has had.

use super::{
    Checker,
    invariants::{CONFIGURATIONS, ELECTED_BY_QUORUM},
    main_loop::{Before, NodeView},
};
use crate::{
    counts::{Count, Counts},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{ConfChange, EntryId, LogIndex, Membership, NodeId, StateRole};

/// With up to this many voters, every pair of quorums is checked.
const VOTERS_MAX: usize = 12;

/// All committed memberships, in order.
///
/// Two leaders can never commit entries through quorums that do not overlap. This follows from what is checked: the
/// quorums of any two consecutive memberships overlap, each entry is committed by the leader's current membership or
/// the one before, and a leader is elected by the latest membership or the one before.
pub(super) struct Memberships {
    /// Each membership with the entry that has changed it. The initial one comes first.
    sequence: Vec<(LogIndex, Membership)>,
    /// The position of the membership that was last reported to an operator as done.
    reported: usize,
}

/// Returns whether the nodes for which `holds` returns true are a quorum. This does not use the library's own
/// calculation, so that it can find errors there.
pub(super) fn is_quorum(membership: &Membership, holds: impl Fn(NodeId) -> bool) -> bool {
    let majority = |set: &[NodeId]| set.iter().filter(|node| holds(**node)).count() * 2 > set.len();
    let (incoming, outgoing) = (membership.voters.incoming.nodes(), membership.voters.outgoing.nodes());
    majority(incoming) && (outgoing.is_empty() || majority(outgoing))
}

impl Memberships {
    pub(super) fn of(initial_members: Membership) -> Self {
        Self { sequence: vec![(LogIndex::ZERO, initial_members)], reported: 0 }
    }

    /// Returns the position in the sequence of the membership at an index of the log.
    pub(super) fn number_at(&self, index: LogIndex) -> usize {
        self.sequence.partition_point(|(made, _)| *made <= index).saturating_sub(1)
    }

    /// Returns the membership at an index of the log.
    pub(super) fn at(&self, index: LogIndex) -> &Membership {
        &self.sequence[self.number_at(index)].1
    }

    /// Returns the latest committed membership.
    pub(super) fn latest(&self) -> &Membership {
        self.at(LogIndex(u64::MAX))
    }

    /// Records that an operator was told that this membership is in effect. If there were several equal ones, the
    /// earliest counts, because it allows fewer conclusions.
    fn report(&mut self, membership: &Membership) {
        let like_it = self.sequence[self.reported..].iter().position(|(_, made)| made == membership);
        self.reported += like_it.unwrap_or_default();
    }

    /// Returns the membership that was last reported, and all later ones that may be in effect already.
    pub(super) fn since_report(&self) -> impl Iterator<Item = &Membership> {
        self.sequence[self.reported..].iter().map(|(_, membership)| membership)
    }

    /// Returns how many memberships there were, and the position of the one that was last reported.
    pub(super) fn numbers(&self) -> (usize, usize) {
        (self.sequence.len(), self.reported)
    }

    /// Returns whether these nodes are a quorum of any membership between two indexes of the log.
    pub(super) fn has_quorum(&self, from: LogIndex, to: LogIndex, holds: impl Fn(NodeId) -> bool) -> bool {
        let (first, last) = (self.number_at(from), self.number_at(to.max(from)));
        self.sequence[first..=last].iter().any(|(_, membership)| is_quorum(membership, &holds))
    }

    /// Records that a change of membership is committed.
    pub(super) fn change(
        &mut self,
        id: EntryId,
        change: &ConfChange,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        let before = self.at(id.index);
        let next = before.after(change).map_err(|error| {
            let message = format!("{id} was proposed, and makes no sense when it is committed: {error}");
            BrokenGuarantee::new(CONFIGURATIONS, message)
        })?;
        ensure(do_overlap(before, &next), CONFIGURATIONS, || {
            format!("a quorum of {before} and one of {next}, which follows at {id}, may have no common node")
        })?;
        counts.count(Count::ConfChanges);
        if next.voters.is_joint() {
            counts.count(Count::JointConfigurations);
        }
        self.sequence.push((id.index, next));
        Ok(())
    }
}

/// Returns whether every quorum of one membership overlaps with every quorum of the other. If not, each of them could
/// elect its own leader, or commit its own entry.
pub(super) fn do_overlap(before: &Membership, next: &Membership) -> bool {
    let mut voters: Vec<_> = before.voters.nodes().chain(next.voters.nodes()).collect();
    voters.sort_unstable();
    voters.dedup();
    if voters.len() > VOTERS_MAX {
        return true;
    }
    let is_among = |some: u32, node: NodeId| {
        voters.iter().position(|v| *v == node).is_some_and(|at| some >> at & 1 == 1)
    };
    (0..1_u32 << voters.len()).all(|some| {
        !is_quorum(before, |node| is_among(some, node)) || !is_quorum(next, |node| !is_among(some, node))
    })
}

impl Checker {
    /// Returns whether a node is a member according to the latest committed membership.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.memberships.latest().contains(id)
    }

    /// Records that an operator was told that a change is done, with this membership as the result.
    pub(crate) fn on_reported(&mut self, membership: &Membership) {
        self.memberships.report(membership);
    }

    /// Checks a node's membership. It must be the result of the entries that were given out to be applied here, or of
    /// the latest snapshot.
    pub(super) fn check_effective(
        &self,
        id: NodeId,
        before: &Before,
        shown: &NodeView<'_>,
    ) -> Result<(), BrokenGuarantee> {
        let node = &self.nodes[&id];
        let expected = self.memberships.at(node.effective());
        let lacks_membership = node.lacks_membership && *shown.membership == Membership::default();
        ensure(shown.membership == expected || lacks_membership, CONFIGURATIONS, || {
            format!(
                "{id} uses the membership {}, but its log up to {} gives {expected}",
                shown.membership,
                node.effective()
            )
        })?;
        let stands = |role| matches!(role, StateRole::PreCandidate | StateRole::Candidate);
        if stands(shown.role) && !before.role.is_some_and(stands) {
            self.check_campaigns(id, before)
        } else {
            Ok(())
        }
    }

    /// Checks a node that campaigns. It must be a voter, and it must have applied all changes of membership that it
    /// knew to be committed.
    fn check_campaigns(&self, id: NodeId, before: &Before) -> Result<(), BrokenGuarantee> {
        let effective = self.nodes[&id].effective();
        let (was, is) = (self.memberships.at(before.effective), self.memberships.at(effective));
        let votes = was.voters.contains(id) || is.voters.contains(id);
        ensure(votes, ELECTED_BY_QUORUM, || format!("{id} starts an election, but is not a voter: {is}"))?;
        let known = before.hard_state.commit;
        let is_current = self.memberships.number_at(effective) >= self.memberships.number_at(known);
        ensure(is_current, ELECTED_BY_QUORUM, || {
            format!(
                "{id} starts an election with the outdated membership {is}, but has the commit index {known}"
            )
        })
    }
}
