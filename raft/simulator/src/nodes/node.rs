//! A node: the part of a group on one machine.

use super::process::Process;
use crate::random::Random;
use quorate::{Membership, NodeId, StateMachine};

/// The node that a group has on a machine, or may have there later.
pub(crate) struct Node<S: StateMachine> {
    pub(crate) id: NodeId,
    /// Its part of the machine's process, if it is running.
    pub(crate) process: Option<Process<S>>,
    /// The membership with which its log begins, if its disk is empty.
    pub(super) initial_members: Membership,
    /// The random numbers for how long its disk takes, and for what happens to unfinished writes.
    pub(super) random: Random,
    /// Whether it was ever started.
    pub(super) has_run: bool,
    /// Counts its lives. Events that were planned for an earlier life do not happen.
    pub(super) boot: u32,
    /// Its disk has a log that cannot be opened, or nothing. The node must be replaced.
    pub(crate) is_lost: bool,
    /// It was shut down for good.
    pub(crate) is_retired: bool,
    /// Its group was removed, and its machine has deleted all its files.
    pub(crate) is_deleted: bool,
    /// The group has no node on this machine, and has never had one.
    pub(crate) is_absent: bool,
}

impl<S: StateMachine> Node<S> {
    pub(super) fn new(id: NodeId, initial_members: Membership, seed: u64) -> Self {
        Self {
            id,
            process: None,
            initial_members,
            random: Random::new(seed.wrapping_mul(1024).wrapping_add(id.0), "node"),
            has_run: false,
            boot: 0,
            is_lost: false,
            is_retired: false,
            is_deleted: false,
            is_absent: false,
        }
    }

    /// Creates the placeholder for a node that a group does not have.
    pub(super) fn absent(id: NodeId) -> Self {
        Self { is_absent: true, ..Self::new(id, Membership::default(), 0) }
    }

    /// Returns whether the node should run whenever its machine does.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.is_absent && !self.is_retired
    }

    /// Returns whether the node can do its work if it runs.
    pub(crate) fn is_usable(&self) -> bool {
        self.is_wanted() && !self.is_lost
    }
}
