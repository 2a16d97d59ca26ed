//! Notifies the application when its server gains or loses leadership of a group.

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    node::{LeadershipChanges, leadership::LeadershipChange},
    replica::ReplicaSlot,
};

/// An iterator over this server's leadership changes in a group, returned by
/// [`LocalGroup::leadership`](crate::LocalGroup::leadership). Unlike [`LeadershipChanges`], it continues if
/// the replica restarts, or moves off this server and back.
///
/// [`next`](Iterator::next) returns `None` when the server has stopped, or the group was removed.
pub struct GroupLeadership {
    slot: Arc<ReplicaSlot>,
    /// Leadership changes of the current local replica.
    changes: Option<LeadershipChanges>,
}

impl GroupLeadership {
    pub(super) fn new(slot: Arc<ReplicaSlot>) -> Self {
        let mut leadership = Self { slot, changes: None };
        leadership.follow_replica();
        leadership
    }

    /// Returns the next change if one is available. Does not block.
    pub fn try_next(&mut self) -> Option<LeadershipChange> {
        let change = self.changes.as_mut().and_then(LeadershipChanges::try_next);
        if change.is_none() && self.changes.as_ref().is_none_or(LeadershipChanges::has_ended) {
            self.follow_replica();
        }
        change
    }

    /// Subscribes to the currently running replica. Returns `None` if no replica will ever run here again.
    fn follow_replica(&mut self) -> Option<()> {
        if self.slot.ended().is_some() {
            return None;
        }
        let running = self.slot.replica().filter(|replica| replica.node.stop_reason().is_none());
        self.changes = running.map(|replica| replica.node.leadership());
        Some(())
    }
}

impl Iterator for GroupLeadership {
    type Item = LeadershipChange;

    fn next(&mut self) -> Option<LeadershipChange> {
        loop {
            if let Some(change) = self.changes.as_mut().and_then(Iterator::next) {
                return Some(change);
            }
            self.follow_replica()?;
            if self.changes.is_none() {
                self.slot.wait_for_replica(Duration::MAX, |it| it.node.stop_reason().is_none());
            }
        }
    }
}

impl fmt::Debug for GroupLeadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupLeadership").finish_non_exhaustive()
    }
}
