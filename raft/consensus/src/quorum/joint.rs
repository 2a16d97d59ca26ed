//! Joint consensus: one voter set, or two that must both agree.

use alloc::vec::Vec;

use super::{MajorityConfig, VoteResult};
use crate::types::NodeId;

/// The current voters: the incoming set, plus the outgoing set during a joint membership change (§6).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct JointConfig {
    /// The voters. In a joint configuration, the new voters.
    pub incoming: MajorityConfig,
    /// The old voters in a joint configuration; otherwise empty.
    pub outgoing: MajorityConfig,
}

impl JointConfig {
    /// Whether the configuration is joint, so that decisions need two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.nodes().is_empty()
    }

    /// Whether `node` is a voter in at least one of the sets.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.incoming.contains(node) || self.outgoing.contains(node)
    }

    /// All voters, sorted by ID and without duplicates.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let leaving = self.outgoing.nodes().iter().filter(|node| !self.incoming.contains(**node));
        let mut all: Vec<_> = self.incoming.nodes().iter().chain(leaving).copied().collect();
        all.sort_unstable();
        debug_assert!(all.windows(2).all(|pair| pair[0] < pair[1]), "duplicate voter in {all:?}");
        all.into_iter()
    }

    /// The highest value that a majority of each set has reached, or 0 if there are no voters.
    pub fn quorum_value(&self, mut reached: impl FnMut(NodeId) -> u64) -> u64 {
        let incoming = self.incoming.quorum_value(&mut reached);
        let outgoing = if self.is_joint() { self.outgoing.quorum_value(&mut reached) } else { None };
        match (incoming, outgoing) {
            (Some(incoming), Some(outgoing)) => incoming.min(outgoing),
            (Some(agreed), None) | (None, Some(agreed)) => agreed,
            // Deviation: an empty set trivially agrees, but a cluster without voters must not commit
            // anything.
            (None, None) => 0,
        }
    }

    /// Tallies an election. It is won with a majority in both sets, and lost once either majority is out of
    /// reach.
    pub(crate) fn vote_result(&self, mut answer: impl FnMut(NodeId) -> Option<bool>) -> VoteResult {
        if self.is_quorum(|node| answer(node) == Some(true)) {
            VoteResult::Won
        } else if self.is_quorum(|node| answer(node) != Some(false)) {
            VoteResult::Pending
        } else {
            VoteResult::Lost
        }
    }

    /// Whether the nodes for which `active` holds are a quorum.
    pub fn is_quorum(&self, mut active: impl FnMut(NodeId) -> bool) -> bool {
        self.incoming.has_majority(&mut active) && self.outgoing.has_majority(&mut active)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joint(incoming: &[u64], outgoing: &[u64]) -> JointConfig {
        let set = |ids: &[u64]| MajorityConfig::new(ids.iter().map(|id| NodeId(*id)).collect());
        JointConfig { incoming: set(incoming), outgoing: set(outgoing) }
    }

    #[test]
    fn both_sets_must_agree() {
        let voters = joint(&[1, 2, 3], &[3, 4, 5]);
        let reached = |node: NodeId| if node.0 <= 3 { 9 } else { 4 };
        assert_eq!(voters.quorum_value(reached), 4, "only one of 3, 4, 5 has more than 4");
        assert_eq!(voters.vote_result(|node| (node.0 <= 3).then_some(true)), VoteResult::Pending);
        assert_eq!(voters.vote_result(|node| Some(node.0 <= 3)), VoteResult::Lost);
        assert_eq!(voters.vote_result(|node| Some(node.0 <= 4)), VoteResult::Won);
    }

    #[test]
    fn voter_in_both_sets_is_listed_once() {
        assert_eq!(joint(&[1, 4], &[4, 2]).nodes().collect::<Vec<_>>(), [NodeId(1), NodeId(2), NodeId(4)]);
    }

    #[test]
    fn empty_joint_config_has_quorum_value_zero() {
        assert_eq!(joint(&[], &[]).quorum_value(|_| 9), 0);
    }
}
