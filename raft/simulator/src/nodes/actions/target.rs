//! Chooses the node that an action affects, at the moment when the action begins.

use crate::{nodes::NodeCluster, plan::Target, workload::Workload, world::Cluster as _};
use quorate::Membership;

const NO_SUCH_NODE: &str = "there is no such node";

impl<W: Workload> NodeCluster<W> {
    /// Returns the position of the node that the action affects.
    pub(super) fn find(&self, number: usize, target: Target) -> Result<usize, &'static str> {
        let found = match target {
            Target::Node(id) => self.position(id).filter(|at| !self.group.nodes[*at].is_retired),
            Target::Leader => self.leader().or_else(|| self.any(number, |_| true)),
            Target::Follower => {
                let (leader, members) = (self.leader(), self.membership());
                let is_member =
                    |at: usize| members.as_ref().is_none_or(|all| all.contains(self.group.nodes[at].id));
                self.any(number, |at| Some(at) != leader && is_member(at))
            }
        };
        found.ok_or(NO_SUCH_NODE)
    }

    /// Chooses one of the running nodes for which `is_wanted` returns true.
    fn any(&self, number: usize, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let runs = |at: &usize| self.runs(*at) && is_wanted(*at);
        let all: Vec<usize> = (0..self.group.nodes.len()).filter(runs).collect();
        self.chance(number).pick(&all).copied()
    }

    /// Returns the leader's membership, if there is a leader.
    pub(super) fn membership(&self) -> Option<Membership> {
        let process = self.group.nodes[self.leader()?].process.as_ref()?;
        Some(process.driver()?.raw().status().membership)
    }
}
