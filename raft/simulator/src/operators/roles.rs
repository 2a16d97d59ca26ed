//! Decides whether the cluster can do without a server, which an operator wants to remove, replace or demote.

use super::{Goal, Operators};
use crate::{
    context::{Step, require},
    plan::Target,
    servers::hosts::Hosts,
};

impl Operators {
    pub(crate) fn prepare_replacement(&self, hosts: &mut Hosts, group: usize, target: Target) -> Step<Goal> {
        let old = self.removable(hosts, group, target)?;
        let new = hosts.set_up_as(hosts[old].options.is_learner)?;
        Ok(Goal::Replace { old, new })
    }

    /// Records that no attempt at an earlier role change is pending. The cluster must have just been healed.
    pub(crate) fn forget_role_changes(&mut self) {
        self.changed_roles.clear();
    }

    /// Skips the action if another operation involves the server on host `at`, or if no other voter would
    /// remain.
    pub(crate) fn check_dispensable(&self, hosts: &Hosts, at: usize) -> Step {
        let stays = |other: usize| {
            hosts[other].is_established && !self.is_removing(other) && !self.is_changing_role(other)
        };
        require(hosts.lost_data_at.is_none(), "a server that has lost its data is not replaced yet")?;
        require(
            hosts[at].is_wanted && stays(at) && !self.is_adding(at),
            "it is joining, leaving or changing its role",
        )?;
        require(hosts.voters().into_iter().any(|other| other != at && stays(other)), "it is the last voter")
    }
}
