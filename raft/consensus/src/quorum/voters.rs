//! A set of voters.

use alloc::vec::Vec;

use crate::types::NodeId;

/// A voter set in which any majority is a quorum.
///
/// An empty set trivially has a quorum, so it never blocks an election. The outgoing half of a
/// [`JointConfig`](super::JointConfig) is empty unless a membership change is in progress.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct MajorityConfig {
    /// Sorted, without duplicates.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::nodes"))]
    nodes: Vec<NodeId>,
}

/// The state of an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VoteResult {
    /// A majority has granted its vote.
    Won,
    /// Too many voters rejected the candidate for it to reach a majority.
    Lost,
    /// The election is not decided yet.
    Pending,
}

impl MajorityConfig {
    /// The maximum number of voters that can be tallied without allocating.
    const INLINE: usize = 9;

    /// Creates a set of these voters. Duplicates are removed.
    #[must_use]
    pub fn new(mut voters: Vec<NodeId>) -> Self {
        voters.sort_unstable();
        voters.dedup();
        Self { nodes: voters }
    }

    /// The voters, sorted by ID.
    #[must_use]
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Whether `node` is a voter.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.binary_search(&node).is_ok()
    }

    /// The number of voters that make a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// The highest value that a majority has reached, given the value of each voter.
    ///
    /// Returns `None` for an empty set, which imposes no limit.
    pub fn quorum_value(&self, mut reached: impl FnMut(NodeId) -> u64) -> Option<u64> {
        let count = self.nodes.len();
        if count == 0 {
            return None;
        }
        let mut inline = [0_u64; Self::INLINE];
        let mut heap = Vec::new();
        let values = if count <= Self::INLINE {
            &mut inline[..count]
        } else {
            heap.resize(count, 0);
            &mut heap[..]
        };
        for (value, voter) in values.iter_mut().zip(&self.nodes) {
            *value = reached(*voter);
        }
        values.sort_unstable();
        // In ascending order, the voters from position `count - majority` onward form a majority.
        let agreed = values[count - self.majority()];
        let reached = values.iter().filter(|value| **value >= agreed).count();
        debug_assert!(
            2 * reached > count,
            "only {reached} of {count} voters have reached quorum value {agreed}"
        );
        Some(agreed)
    }

    /// Whether the voters for which `active` holds are a majority, or there are no voters.
    pub(crate) fn has_majority(&self, mut active: impl FnMut(NodeId) -> bool) -> bool {
        self.nodes.is_empty() || self.nodes.iter().filter(|node| active(**node)).count() >= self.majority()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::quorum::JointConfig;

    fn voters(count: u64) -> MajorityConfig {
        MajorityConfig::new((1..=count).map(NodeId).collect())
    }

    /// The commit index was computed incorrectly: with too few voters in clusters of even size, from an
    /// unsorted list of positions, up to an index that no voter had reached, or with learners counted as
    /// voters.
    /// <https://github.com/databendlabs/openraft/issues/1802>
    /// <https://github.com/hashicorp/raft/commit/163a55f>
    /// <https://github.com/databendlabs/openraft/commit/d60f1e85>
    /// <https://github.com/databendlabs/openraft/commit/beb0302b>
    /// <https://github.com/Mininglamp-OSS/octo-im/issues/43>
    #[test]
    fn quorum_value_needs_strict_majority() {
        assert_eq!(voters(1).quorum_value(|_| 7), Some(7));
        assert_eq!(voters(2).quorum_value(|node| node.0), Some(1));
        assert_eq!(voters(4).quorum_value(|node| node.0), Some(2), "three of four have reached 2");
    }

    #[test]
    fn empty_voter_set_does_not_restrict_the_quorum() {
        assert_eq!(voters(0).quorum_value(|_| 0), None);
        assert!(voters(0).has_majority(|_| false));
    }

    proptest! {
        #[test]
        fn quorum_value_matches_naive_count(values in prop::collection::vec(0_u64..6, 1..12)) {
            let voters = voters(values.len() as u64);
            let reached = |node: NodeId| values[usize::try_from(node.0).unwrap() - 1];
            let by_counting = (0..6)
                .rev()
                .find(|value| values.iter().filter(|reached| *reached >= value).count() * 2 > values.len());
            prop_assert_eq!(voters.quorum_value(reached), by_counting);
        }

        #[test]
        fn election_is_decided_exactly_when_no_further_vote_can_change_it(
            answers in prop::collection::vec(prop::option::of(any::<bool>()), 1..8),
        ) {
            let count = answers.len();
            let voters = JointConfig { incoming: voters(count as u64), outgoing: voters(0) };
            let granted = answers.iter().filter(|answer| **answer == Some(true)).count();
            let missing = answers.iter().filter(|answer| answer.is_none()).count();
            let expected = match (granted * 2 > count, (granted + missing) * 2 > count) {
                (true, _) => VoteResult::Won,
                (false, true) => VoteResult::Pending,
                (false, false) => VoteResult::Lost,
            };
            let answer = |node: NodeId| answers[usize::try_from(node.0).unwrap() - 1];
            prop_assert_eq!(voters.vote_result(answer), expected);
        }
    }
}
