//! Handles nodes that do not come back: those that were removed, and those that have lost their disks.

use std::time::Duration;

use super::admin_op::{AdminOp, Goal};
use crate::{nodes::NodeCluster, plan::PowerLoss, trace::What, workload::Workload};
use quorate::{Membership, runtime::MembershipGoal};

impl<W: Workload> NodeCluster<W> {
    /// Marks nodes as lost whose logs are damaged, as soon as they have detected it. If such a node keeps running, it
    /// is not trusted.
    pub(super) fn find_lost(&mut self) {
        let Some(at) = self.group.damaged else { return };
        let node = &mut self.group.nodes[at];
        node.is_lost |= node.process.is_some();
        if node.is_lost {
            self.group.damaged = None;
        }
    }

    /// Returns the node that has lost its disk and is not replaced yet, if there is one.
    pub(super) fn lost(&self) -> Option<usize> {
        self.group.nodes.iter().position(|node| node.is_lost)
    }

    /// Puts the replacement of a node that has lost its disk before everything else that operators want.
    pub(super) fn put_lost_first(&mut self, membership: &Membership) {
        let Some(at) = self.lost() else { return };
        let old = self.group.nodes[at].id;
        if !membership.contains(old) {
            self.retire(at);
            return;
        }
        let new = self.next_id();
        self.set_up_new(new);
        let goal = Goal::Operation(MembershipGoal::Replace { old, new });
        self.record(Some(old), What::Action(format!("is lost: {new} is to take its place")));
        self.group.operators.ops.push_front(AdminOp { goal, gone: vec![old] });
        // Marked as begun, so that the same node is not replaced twice.
        self.group.operators.is_begun = true;
    }

    /// Switches off removed nodes whose time has come.
    pub(super) fn retire_those_due(&mut self) {
        let now = self.now;
        let due = self.group.operators.retiring.extract_if(.., |(until, _)| *until <= now);
        let due: Vec<_> = due.collect();
        due.into_iter().for_each(|(_, at)| self.retire(at));
    }

    /// Switches a node off for good, unless its machine is still needed by another group.
    pub(super) fn retire(&mut self, at: usize) {
        if self.groups().skip(1).any(|group| group.nodes[at].is_usable()) {
            self.shut_down(at);
        } else {
            self.crash(at, PowerLoss::Whole);
        }
        let node = &mut self.group.nodes[at];
        (node.is_retired, node.is_lost) = (true, false);
        let id = node.id;
        self.group.checker.on_retired(id);
        if self.group.number > 0 {
            self.plan_deletion(at, Duration::ZERO);
        }
    }
}
