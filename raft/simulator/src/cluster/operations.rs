//! Prepares the admin operations of a plan, and hands them to the [operators](crate::operators).

use std::time::Duration;

use super::ServerCluster;
use crate::{
    context::{Abort, Step, name_of, require},
    operators::Goal,
    plan::{AdminOp, Target, Via},
    servers::api::AdminRequest,
};

/// How long to wait after a server loses its data, so that the cluster has time to report any group that
/// blocks the server's replacement.
const LOST_GROUP_WAIT: Duration = Duration::from_secs(30);

/// Starts an admin operation from the plan.
pub(crate) fn begin_operation(
    cluster: &mut ServerCluster,
    group: usize,
    op: AdminOp,
    via: Via,
    interrupt: Duration,
) -> Step {
    if !cluster.hosts.was_settled
        && !matches!(op, AdminOp::Join | AdminOp::JoinLearner | AdminOp::CreateGroup)
    {
        cluster.await_settled()?;
    }
    // Leader balance can only be checked if no other action intervenes, so heal first and await the result.
    let is_checked = op == AdminOp::BalanceLeaders
        && interrupt.is_zero()
        && cluster.hosts.iter().all(|host| host.start_at.is_some());
    if is_checked {
        cluster.heal()?;
    }
    let is_undisturbed = cluster.context.lock().settled_since.is_some() && cluster.hosts.is_without_faults();
    let goal = prepare(cluster, group, op)?;
    cluster.hosts.disturb();
    if let Some(goal) = goal {
        cluster.operators.begin_job(&mut cluster.hosts, group, goal, via, interrupt, is_undisturbed);
    }
    if is_checked {
        cluster.expect(|cluster| cluster.operators.unfinished())?;
        cluster.run_until(Duration::from_secs(2), |cluster| cluster.operators.expectation.is_none())?;
    }
    Ok(())
}

/// Performs the preparatory steps for an operation and returns its goal, or `None` if those steps already
/// complete the operation.
fn prepare(cluster: &mut ServerCluster, group: usize, op: AdminOp) -> Step<Option<Goal>> {
    let overview = cluster.hosts.statuses().find_map(|status| status.group(group).cloned());
    let is_wanted = cluster.context.lock().groups[group].is_wanted;
    let goal = match op {
        AdminOp::Join | AdminOp::JoinLearner => {
            cluster.hosts.set_up_as(op == AdminOp::JoinLearner)?;
            return Ok(None);
        }
        AdminOp::Add => {
            let at = cluster.hosts.set_up_as(false)?;
            cluster.operators.changed_roles.insert(at);
            Goal::Add(at)
        }
        AdminOp::Promote(target) => prepare_promotion(cluster, group, target)?,
        AdminOp::Demote(target) => prepare_demotion(cluster, group, target)?,
        AdminOp::Remove(target) => {
            Goal::Remove(cluster.operators.removable(&mut cluster.hosts, group, target)?)
        }
        AdminOp::Replace(target) => {
            cluster.operators.prepare_replacement(&mut cluster.hosts, group, target)?
        }
        AdminOp::Transfer(target) => Goal::Transfer(cluster.hosts.resolve(group, target)?),
        AdminOp::CreateGroup => {
            cluster
                .run_until(Duration::from_secs(5), |cluster| !cluster.operators.is_removing_group(group))?;
            require(!cluster.context.lock().groups[group].is_wanted, "the group exists")?;
            require(!cluster.operators.is_removing_group(group), "the group is being removed")?;
            cluster.context.want_group(group);
            return Ok(None);
        }
        AdminOp::RemoveGroup => {
            require(is_wanted, "there is no such group")?;
            let id = overview.ok_or(Abort::Skipped("there is no such group"))?.id;
            let state = &mut cluster.context.lock().groups[group];
            require(!state.removed.contains(&id), "the group was not created again yet")?;
            state.is_wanted = false;
            state.incarnation += 1;
            Goal::RemoveGroup(id)
        }
        AdminOp::MoveReplica(target) => {
            cluster.operators.prepare_move(&mut cluster.hosts, group, target, overview)?
        }
        AdminOp::BalanceLeaders => Goal::BalanceLeaders,
        AdminOp::Inspect => Goal::Inspect,
        AdminOp::Backup => Goal::Backup,
        AdminOp::Misdirected(choice) => {
            let wrong = cluster.hosts.network.foreign_address(&cluster.context);
            let old = cluster.hosts.contact_addresses().remove(0);
            Goal::Misdirected(match choice % 4 {
                0 => AdminRequest::Promote(wrong),
                1 => AdminRequest::Remove(wrong),
                2 => AdminRequest::Replace { old, new: wrong },
                _ => AdminRequest::Transfer { group: name_of(0), to: wrong },
            })
        }
    };
    Ok(Some(goal))
}

fn prepare_promotion(cluster: &mut ServerCluster, group: usize, target: Target) -> Step<Goal> {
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

fn prepare_demotion(cluster: &mut ServerCluster, group: usize, target: Target) -> Step<Goal> {
    let at = cluster.hosts.resolve(group, target)?;
    require(!cluster.hosts[at].options.is_learner, "it is a read replica")?;
    change_role(cluster, at, true)?;
    Ok(Goal::Demote(at))
}

/// A host's `is_learner` option changes as soon as the operation starts.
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

/// Removes each group that was placed on one or two servers and lost its quorum when one of them lost its
/// data. Such a group can never elect a leader, and the library's messages advise removing it.
pub(super) fn remove_lost_groups(cluster: &mut ServerCluster) {
    if cluster.hosts.lost_data_at.is_none_or(|at| cluster.now() < at + LOST_GROUP_WAIT) {
        return;
    }
    for group in cluster.context.wanted_groups().into_iter().skip(1) {
        let settings = &cluster.context.plan.groups[group - 1];
        let overviews: Vec<_> =
            cluster.hosts.statuses().filter_map(|status| status.group(group).cloned()).collect();
        let is_lost = !settings.voters.is_empty()
            && !settings.is_needed
            && !overviews.is_empty()
            && overviews.iter().all(|overview| overview.servers.len() < 3 && overview.leader.is_none());
        if is_lost {
            // If the removal is skipped, the next tick tries again.
            let _begun = begin_operation(cluster, group, AdminOp::RemoveGroup, Via::Admin, Duration::ZERO);
        }
    }
}
