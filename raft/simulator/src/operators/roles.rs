//! Promotes, demotes and replaces servers. A host's `is_learner` option changes as soon as the operation
//! starts.

use super::{Goal, Operators};
use crate::{
    plan::Target,
    servers::{Abort, Step, cluster::ServerCluster, hosts::Hosts, require},
};

impl Operators {
    pub(in crate::servers) fn prepare_replacement(
        &self,
        hosts: &mut Hosts,
        group: usize,
        target: Target,
    ) -> Step<Goal> {
        let old = self.removable(hosts, group, target)?;
        let new = hosts.set_up_as(hosts[old].options.is_learner)?;
        Ok(Goal::Replace { old, new })
    }

    /// Records that no attempt at an earlier role change is pending. The cluster must have just been healed.
    pub(in crate::servers) fn forget_role_changes(&mut self) {
        self.changed_roles.clear();
    }

    /// Skips the action if another operation involves the server on host `at`, or if no other voter would
    /// remain.
    pub(super) fn check_dispensable(&self, hosts: &Hosts, at: usize) -> Step {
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

pub(super) fn prepare_promotion(cluster: &mut ServerCluster, group: usize, target: Target) -> Step<Goal> {
    let aimed = cluster.hosts.resolve(group, target)?;
    let learners = cluster.hosts.learners();
    // Prefer the target, but fall back to any read replica.
    let at = learners
        .into_iter()
        .min_by_key(|at| *at != aimed)
        .ok_or(Abort::Skipped("there is no read replica"))?;
    change_role(cluster, at, false)?;
    Ok(Goal::Promote(at))
}

pub(super) fn prepare_demotion(cluster: &mut ServerCluster, group: usize, target: Target) -> Step<Goal> {
    let at = cluster.hosts.resolve(group, target)?;
    require(!cluster.hosts[at].options.is_learner, "it is a read replica")?;
    change_role(cluster, at, true)?;
    Ok(Goal::Demote(at))
}

fn change_role(cluster: &mut ServerCluster, at: usize, is_learner: bool) -> Step {
    // An abandoned attempt at the previous role change may still be pending on a partitioned server. Let it
    // finish first, or it could legitimately undo this change.
    if cluster.operators.changed_roles.contains(&at) {
        cluster.heal()?;
        cluster.hosts.network.is_unreliable = true;
    }
    cluster.operators.check_dispensable(&cluster.hosts, at)?;
    cluster.operators.changed_roles.insert(at);
    cluster.hosts[at].options.is_learner = is_learner;
    Ok(())
}
