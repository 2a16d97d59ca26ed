//! Prevents more failures than Raft can survive.
//!
//! A disk that has lost acknowledged data counts as a failed node, and for good if the node cannot be repaired. So only
//! a minority of the voters lose their disks, and more of them only after the first ones were replaced or repaired.
//! Until then, the operators do not make the cluster smaller. No disk is lost while operators are busy with something
//! else, because a change whose outcome is unknown may still come into force.

use super::Done;
use crate::{nodes::NodeCluster, workload::Workload};

impl<W: Workload> NodeCluster<W> {
    /// Returns whether these machines may lose their disks now, and the reason if not. Every group on them must survive
    /// it.
    pub(super) fn check_survivable(&mut self, lost: &[usize]) -> Done {
        let mut survivable = Ok(());
        self.in_each_group(|cluster| {
            let nodes: Vec<_> =
                lost.iter().copied().filter(|at| cluster.group.nodes[*at].is_usable()).collect();
            if survivable.is_ok() && !nodes.is_empty() {
                survivable = cluster.check_group_survives(&nodes);
            }
        });
        survivable
    }

    /// Returns whether these nodes of the current group may lose their disks now, and the reason if not.
    fn check_group_survives(&self, lost: &[usize]) -> Done {
        let Some(membership) = self.membership() else { return Err("nobody leads who could replace it") };
        let has_forgotten = self.group.nodes.iter().any(|node| self.group.checker.has_forgotten(node.id));
        if self.lost().is_some() || self.group.damaged.is_some() || has_forgotten {
            return Err("another node is lost already");
        }
        if self.group.operators.are_busy() {
            return Err("a change of membership is under way");
        }
        if lost.iter().any(|at| !membership.contains(self.group.nodes[*at].id)) {
            return Err("it is no member");
        }
        if membership.voters.is_joint() || membership.voters.incoming.nodes().len() <= 2 * lost.len() {
            return Err("too few vote");
        }
        Ok(())
    }
}
