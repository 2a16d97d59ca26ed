//! Helpers for membership changes.

use quorate_consensus::{
    ChangeStep, ConfChange, ConfChangeError, Config, EntryId, EntryKind, LogIndex, MemStorage, Membership,
    NodeId, RawNode, Storage, Transition,
};

use crate::{Cluster, IoMode, Node};

/// Returns the step that makes a node a voter.
#[must_use]
pub const fn add_voter(node: u64) -> ChangeStep {
    ChangeStep::AddVoter(NodeId(node))
}

/// Returns the step that makes a node a learner.
#[must_use]
pub const fn add_learner(node: u64) -> ChangeStep {
    ChangeStep::AddLearner(NodeId(node))
}

/// Returns the step that removes a node.
#[must_use]
pub const fn remove(node: u64) -> ChangeStep {
    ChangeStep::Remove(NodeId(node))
}

impl Cluster {
    /// Creates voters with empty logs, and nodes that know them but are not members yet. The latter have the highest
    /// ids.
    #[must_use]
    pub fn with_spares(voters: u64, spares: u64) -> Self {
        Self::with_spares_and_config(voters, spares, |_| {})
    }

    /// Like [`with_spares`](Self::with_spares), but `change` can modify each node's configuration.
    pub fn with_spares_and_config(voters: u64, spares: u64, change: impl FnMut(&mut Config)) -> Self {
        Self::build(&Membership::of_voters((1..=voters).map(NodeId)), spares, change, |_, _| {})
    }

    /// Replaces a node by one that has empty storage, and does not even know the initial members.
    pub fn start_empty(&mut self, id: u64) {
        *self.node(id) = Node::new(Config::new(NodeId(id)), MemStorage::new(), IoMode::AtOnce);
    }

    /// Proposes a change at a node. The messages are on the network afterwards.
    ///
    /// # Errors
    /// Fails if the node rejects the change.
    pub fn try_change(&mut self, id: u64, change: &ConfChange) -> Result<EntryId, ConfChangeError> {
        self.on(id, |raw| raw.propose_conf_change(change))
    }

    /// Proposes a change. A single step is made directly. Several steps go through a joint configuration, which the
    /// leader leaves by itself.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn change(&mut self, id: u64, steps: impl IntoIterator<Item = ChangeStep>) -> EntryId {
        self.try_change(id, &ConfChange::of(steps, Transition::Auto)).expect("the change is taken")
    }

    /// Makes a change with one step, and delivers all messages.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn change_by(&mut self, id: u64, step: ChangeStep) {
        self.change(id, [step]);
        self.settle();
    }

    /// Proposes a change through a joint configuration that lasts until [`leave_joint`](Self::leave_joint).
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn enter_joint(&mut self, id: u64, steps: impl IntoIterator<Item = ChangeStep>) -> EntryId {
        self.try_change(id, &ConfChange::of(steps, Transition::Explicit)).expect("the change is taken")
    }

    /// Proposes to leave the joint configuration.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn leave_joint(&mut self, id: u64) -> EntryId {
        self.try_change(id, &ConfChange::leave_joint()).expect("the change is taken")
    }

    /// Returns the membership that is in effect at a node, as text.
    #[must_use]
    pub fn membership(&self, id: u64) -> String {
        self.status(id).membership.to_string()
    }

    /// Returns the indexes of membership changes in the log on a node's disk.
    ///
    /// # Panics
    /// Panics if the disk is inconsistent.
    #[must_use]
    pub fn changes(&self, id: u64) -> Vec<u64> {
        let disk = self.at(id).disk();
        let (first, last) = (disk.first_index().unwrap(), disk.last_index().unwrap());
        let entry = |index| disk.entries(LogIndex(index), LogIndex(index), 1).unwrap();
        let is_change = |index: &u64| entry(*index).iter().any(|entry| entry.kind() == EntryKind::ConfChange);
        (first.0..=last.0).filter(is_change).collect()
    }

    /// Isolates `lost`, and lets the other nodes elect `successor` after their election timeouts.
    ///
    /// # Panics
    /// Panics if it is not elected.
    pub fn succeed(&mut self, lost: u64, successor: u64) {
        self.isolate(lost);
        for id in self.ids().filter(|id| *id != lost) {
            self.on(id, RawNode::forget_leader);
        }
        self.elect(successor);
    }
}
