//! Tracks the replication progress of all followers.

use alloc::vec::Vec;

use super::Progress;
use crate::types::NodeId;

/// The progress of each follower, in a sorted vector. There are few followers, and the leader iterates over
/// them often.
#[derive(Clone, Default)]
pub(crate) struct ProgressTracker {
    followers: Vec<(NodeId, Progress)>,
}

impl ProgressTracker {
    pub(crate) fn new(followers: impl Iterator<Item = (NodeId, Progress)>) -> Self {
        let mut set = Self::default();
        for (node, progress) in followers {
            set.insert(node, progress);
        }
        // Membership rarely changes, and a process may host thousands of idle leaders, so release spare
        // capacity.
        set.followers.shrink_to_fit();
        set
    }

    pub(crate) fn insert(&mut self, node: NodeId, progress: Progress) {
        self.followers.push((node, progress));
        self.followers.sort_unstable_by_key(|(node, _)| *node);
        // Check that each follower is in the set once.
        let pairs = self.followers.windows(2);
        for (before, after) in pairs.map(|pair| (pair[0].0, pair[1].0)) {
            debug_assert!(
                before < after,
                "follower list is unsorted or has duplicates: {before} precedes {after}"
            );
        }
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(NodeId) -> bool) {
        self.followers.retain(|(node, _)| keep(*node));
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<&Progress> {
        self.iter().find(|(follower, _)| *follower == node).map(|(_, progress)| progress)
    }

    pub(crate) fn of_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.iter_mut().find(|(follower, _)| *follower == node).map(|(_, progress)| progress)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.followers.iter().map(|(node, progress)| (*node, progress))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Progress)> {
        self.followers.iter_mut().map(|(node, progress)| (*node, progress))
    }
}
