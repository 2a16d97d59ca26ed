//! Outages that the guide says a cluster survives. No other faults are active, so all clients must be served.

use std::time::Duration;

use quorate::GroupId;

use crate::{
    clients::probes::ProbeKind,
    cluster::{ServerCluster, operations::begin_operation},
    context::{Abort, Step, local, names, require},
    corruption::copies::read_log,
    counts::Count,
    operators::Goal,
    plan::{AdminOp, Fault, PowerLoss, Target, Via},
    servers::{
        api::Bootstrap,
        hosts::{Host, Hosts},
        program::DelayedGroups,
    },
};

/// The time within which the servers must detect that a peer is down.
const DETECTION: Duration = Duration::from_secs(4);

/// How long to wait for an admin operation during an outage before probing the clients. The outage may
/// prevent the operation from completing.
const OPERATION_WAIT: Duration = Duration::from_secs(5);

/// The time limit for rejecting an operation, including attempts to contact servers that are down.
const REJECTION_MAX: Duration = Duration::from_secs(30);

/// The time limit for a join. Shorter than the join timeout, to detect a join that is blocked by an earlier
/// failed one.
const JOIN_MAX: Duration = Duration::from_secs(20);

/// Connects the clients to host `first`, which the outage will stop, and then runs `ops` to completion.
pub(super) fn change_before_outage(
    cluster: &mut ServerCluster,
    group: usize,
    first: usize,
    ops: &[AdminOp],
    via: Via,
) -> Step {
    connect_before_growth(cluster, first)?;
    complete_operations(cluster, group, ops, via)
}

/// Connects the clients to the server on host `at`. If a single-server cluster must restart before others can
/// join, restarts it first, because clients learn new addresses only while connected.
pub(super) fn connect_before_growth(cluster: &mut ServerCluster, at: usize) -> Step {
    let spare = cluster.hosts.iter().find(|host| !host.is_wanted).map(Host::address);
    if let Some(spare) = spare
        && cluster.hosts.allow_growth(at, spare)
    {
        let stopped_at = cluster.now();
        cluster.expect(|cluster| {
            let has_restarted = cluster.hosts[at].running.as_ref().is_some_and(|it| it.since > stopped_at);
            (!has_restarted).then(|| "the sole server has not restarted".to_owned())
        })?;
        cluster.heal()?;
    }
    cluster.probe(ProbeKind::Connect(at), vec![0])
}

/// Runs each admin operation to completion, in order.
pub fn complete_operations(cluster: &mut ServerCluster, group: usize, ops: &[AdminOp], via: Via) -> Step {
    for op in ops {
        match begin_operation(cluster, group, *op, via, Duration::ZERO) {
            Err(Abort::Skipped(reason)) => cluster.context.note(format!("{op} is skipped: {reason}")),
            begun => begun?,
        }
        cluster.expect(|cluster| cluster.operators.unfinished())?;
        // These operations have no admin request that reports completion, so wait for the cluster to settle.
        if matches!(op, AdminOp::Join | AdminOp::JoinLearner | AdminOp::CreateGroup) {
            cluster.heal()?;
        }
    }
    Ok(())
}

/// How long a promotion may wait for a group without a leader, and for its rounds of catch-up with a silent server.
const PROMOTION_WAIT: Duration = Duration::from_secs(20);

/// Stops the only voter of a group, runs the operation `first`, and promotes a read replica. The voter might
/// never come back, so the read replica must keep its copy of the group meanwhile.
pub(super) fn lose_sole_voter(
    cluster: &mut ServerCluster,
    group: usize,
    first: Option<AdminOp>,
    via: Via,
) -> Step {
    cluster.heal()?;
    require(cluster.hosts.voters().len() >= 3, "the cluster cannot tolerate a failure")?;
    if cluster.hosts.learners().is_empty() {
        complete_operations(cluster, group, &[AdminOp::JoinLearner], via)?;
    }
    let learner = *cluster.hosts.learners().first().ok_or(Abort::Skipped("there is no read replica"))?;
    cluster.converge()?;
    let placement = cluster.hosts.statuses().find_map(|status| status.group(group).cloned());
    let placement = placement.ok_or(Abort::Skipped("there is no such group"))?;
    let is_sole_voter = |at: &usize| placement.servers == [cluster.hosts[*at].address()];
    let voter = cluster.hosts.voters().into_iter().find(is_sole_voter);
    let voter = voter.ok_or(Abort::Skipped("the group has several voters"))?;
    // A second role change would wait for the cluster to settle, which it cannot do without the voter.
    cluster.operators.forget_role_changes();

    cluster.hosts.keep_down(voter, PowerLoss::Whole);
    let promote = AdminOp::Promote(Target::Machine(learner as u64 + 1));
    for op in first.into_iter().chain([promote]) {
        match begin_operation(cluster, group, op, via, Duration::ZERO) {
            Err(Abort::Skipped(reason)) => cluster.context.note(format!("{op} is skipped: {reason}")),
            begun => begun?,
        }
        cluster.run_for(DETECTION + OPERATION_WAIT)?;
    }
    cluster.run_for(PROMOTION_WAIT)?;
    let log = read_log(&cluster.hosts[learner].machine.disk());
    if log.is_ok_and(|log| !log.groups.contains_key(&placement.id)) {
        let message =
            format!("{} deleted its copy while the group's only voter was down", names::server(learner));
        return Err(cluster.context.violate(group, "survival of the last copy", message));
    }
    cluster.context.count(Count::SoleVotersLost);
    cluster.heal()
}

/// Stops a minority of the voters, and often all read replicas, and checks that the others continue.
pub(crate) fn outage(
    cluster: &mut ServerCluster,
    group: usize,
    first: usize,
    two: bool,
    during: &[AdminOp],
    via: Via,
) -> Step {
    let mut servers = cluster.hosts.voters();
    require(servers.len() >= 3, "the cluster has too few servers")?;
    let count = if two && servers.len() >= 5 { 2 } else { 1 };
    servers.sort_by_key(|at| *at != first);
    let learners = if cluster.random.per_mille(700) { cluster.hosts.learners() } else { Vec::new() };
    let stopped = &[&servers[..count], &learners].concat();
    let first_node = cluster.hosts[servers[0]].status().map(|status| status.node);
    for at in stopped {
        let power = if cluster.random.per_mille(500) { PowerLoss::Whole } else { PowerLoss::None };
        cluster.hosts.keep_down(*at, power);
    }
    cluster.run_for(if during.is_empty() { Duration::from_secs(1) } else { DETECTION })?;
    let groups = cluster.hosts.groups_with_majority(stopped);
    let is_complete = groups == cluster.context.wanted_groups();
    if !during.is_empty() {
        operate_during_outage(cluster, group, during, via, &servers[count..])?;
    }
    check_service(cluster, &groups)?;
    // The removal may be blocked on a named group. That must not leave the metadata group less fault-tolerant
    // than the main group.
    cluster.expect(|cluster| {
        let node = first_node?;
        let has_left = |group| cluster.context.lock().checker.has_lost_vote(group, node);
        (has_left(GroupId::MAIN) && !has_left(GroupId::METADATA))
            .then(|| format!("{node} left the main group but is still a voter in the metadata group"))
    })?;
    if is_complete && count == 1 && cluster.operators.is_removing(servers[0]) {
        cluster.expect(|cluster| cluster.operators.unfinished())?;
    }
    for at in stopped {
        cluster.hosts[*at].start_at = Some(cluster.now());
    }
    Ok(())
}

/// Starts admin operations while only the `running` servers are up. If the operations together would cause
/// quorum loss, one of them must be rejected.
fn operate_during_outage(
    cluster: &mut ServerCluster,
    group: usize,
    ops: &[AdminOp],
    via: Via,
    running: &[usize],
) -> Step {
    let servers = cluster.hosts.voters().len();
    let rejections = cluster.operators.rejections;
    for op in ops {
        match begin_operation(cluster, group, *op, via, Duration::ZERO) {
            Err(Abort::Skipped(reason)) => cluster.context.note(format!("{op} is skipped: {reason}")),
            begun => begun?,
        }
    }
    let stays = |at: &&usize| !cluster.operators.is_removing(**at);
    let staying = cluster.hosts.voters().iter().filter(stays).count();
    let running_after = running.iter().filter(stays).count();
    let takes_majority = ops.iter().all(|op| matches!(op, AdminOp::Remove(_)))
        && running_after < running.len()
        && 2 * running_after <= staying;
    if takes_majority
        && !cluster.run_until(REJECTION_MAX, |cluster| cluster.operators.rejections > rejections)?
    {
        let message = format!(
            "none of {ops:?} was rejected, although only {} of {servers} servers are running",
            running.len()
        );
        return Err(cluster.context.violate(0, "rejection of unsafe removals", message));
    }
    cluster.run_until(OPERATION_WAIT, |cluster| cluster.operators.unfinished().is_none())?;
    Ok(())
}

/// Returns whether a server joins within [`JOIN_MAX`], measured from when it finishes replaying earlier
/// commands, which may be slow.
fn joins_in_time(cluster: &mut ServerCluster, host: usize) -> Step<bool> {
    let shared = cluster.context.lock();
    let ids = shared.groups.iter().map(|group| group.id.unwrap_or(GroupId::MAIN));
    let commits: Vec<_> = ids.map(|id| (id, shared.checker.commit(id))).collect();
    drop(shared);
    let mut replayed = 0;
    let mut deadline = cluster.now() + JOIN_MAX;
    while cluster.now() < deadline {
        if cluster.run_until(Duration::from_secs(1), |cluster| cluster.hosts[host].is_established)? {
            return Ok(true);
        }
        let applied = commits
            .iter()
            .map(|(id, commit)| cluster.context.lock().checker.applied(host, *id).min(*commit).0)
            .sum();
        if applied > replayed {
            deadline = cluster.now() + JOIN_MAX;
        }
        replayed = applied;
    }
    Ok(false)
}

/// Cuts the power of a server while it joins, and checks that this blocks neither clients nor a later join.
pub(super) fn fail_join(cluster: &mut ServerCluster, after: Duration, via: Via) -> Step {
    cluster.heal()?;
    let is_alone = cluster.hosts.voters().len() == 1;
    let groups = &cluster.context.plan.groups;
    // A named group without a fixed placement gets a replica on the new server.
    let grows =
        cluster.context.wanted_groups().into_iter().skip(1).any(|group| groups[group - 1].voters.is_empty());
    require(grows || !is_alone, "a second server would be a voter at once, and then both are needed")?;
    let joiner = set_up_joiner(&mut cluster.hosts)?;
    // The joiner's application may be slow to start the named groups.
    let delays_groups = is_alone || cluster.random.per_mille(300);
    local::<DelayedGroups>().borrow_mut().host = if delays_groups { Some(joiner) } else { None };
    // Slow links prolong the catch-up, so that the power failure can interrupt it.
    cluster.hosts.add_fault(joiner, Fault::SlowLinks, Duration::from_secs(10));
    cluster.hosts.disturb();
    cluster.expect(|cluster| {
        cluster.hosts[joiner].status().is_none().then(|| "a new server has not started".to_owned())
    })?;
    let node = cluster.hosts[joiner].status().map(|status| status.node);
    if after.is_zero() {
        cluster.run_until(DETECTION, |cluster| cluster.hosts.statuses().any(|status| status.is_changing))?;
    }
    // A joiner that has not started its named groups must stay a learner, however long it runs.
    cluster.run_for(if is_alone { after + DETECTION } else { after })?;
    cluster.hosts.keep_down(joiner, PowerLoss::Whole);
    local::<DelayedGroups>().borrow_mut().host = None;
    cluster.hosts.end_faults();
    cluster.run_for(Duration::from_secs(1))?;
    check_service(cluster, &cluster.context.wanted_groups())?;
    if let Ok(next) = set_up_joiner(&mut cluster.hosts)
        && !joins_in_time(cluster, next)?
    {
        let message = format!(
            "{} did not join within {JOIN_MAX:?} after {} vanished",
            names::server(next),
            names::server(joiner)
        );
        return Err(cluster.context.violate(0, "independence of joins", message));
    }
    let is_voter = |cluster: &ServerCluster| {
        cluster.hosts.statuses().any(|status| node.is_some_and(|node| status.voters.contains(&node)))
    };
    if is_voter(cluster) || cluster.random.per_mille(700) {
        cluster.operators.begin_job(&mut cluster.hosts, 0, Goal::Remove(joiner), via, Duration::ZERO, false);
        cluster.expect(|cluster| cluster.operators.unfinished())?;
    } else {
        cluster.expect(|cluster| {
            let is_listed = cluster
                .hosts
                .statuses()
                .any(|status| node.is_some_and(|node| status.addresses.contains_key(&node)));
            is_listed.then(|| "the join of the server that vanished has not timed out".to_owned())
        })?;
        cluster.operators.retire(&mut cluster.hosts, joiner);
    }
    Ok(())
}

/// Starts replacing a server with one that cannot catch up, then removes the replacement. The old server must
/// remain a member.
pub(super) fn cancel_replacement(cluster: &mut ServerCluster, target: Target, via: Via) -> Step {
    cluster.heal()?;
    let old = cluster.hosts.resolve(0, target)?;
    let address = cluster.hosts[old].address();
    let status = cluster.hosts[old].status();
    let mut groups = status.iter().flat_map(|status| &status.groups);
    let has_replica =
        groups.any(|group| group.servers.contains(&address) || group.learners.contains(&address));
    require(has_replica, "without a named group, the new server would catch up at once")?;
    let is_voter = status.as_ref().is_some_and(|status| status.is_voter());
    require(is_voter, "the successor of a read replica joins without waiting for the named groups")?;
    let goal =
        cluster.operators.prepare_replacement(&mut cluster.hosts, 0, Target::Machine(old as u64 + 1))?;
    let Goal::Replace { new, .. } = goal else { return Ok(()) };
    local::<DelayedGroups>().borrow_mut().host = Some(new);
    cluster.hosts.disturb();
    cluster.operators.begin_job(&mut cluster.hosts, 0, goal, via, Duration::ZERO, false);
    cluster.expect(|cluster| {
        cluster.hosts[new].status().is_none().then(|| "a new server has not started".to_owned())
    })?;
    let wait = cluster.random.duration(Duration::ZERO, DETECTION);
    cluster.run_for(wait)?;
    cluster.operators.abandon(|_| true);
    cluster.operators.begin_job(&mut cluster.hosts, 0, Goal::Remove(new), via, Duration::ZERO, false);
    cluster.heal()?;
    local::<DelayedGroups>().borrow_mut().host = None;
    Ok(())
}

/// Starts a new server with `join`, running the newest application version in the cluster. Returns its host.
pub(super) fn set_up_joiner(hosts: &mut Hosts) -> Step<usize> {
    let is_latest = hosts.iter().any(|host| host.is_wanted && host.options.is_latest);
    let at = hosts.set_up(Bootstrap::Join(hosts.contact_addresses()))?;
    hosts[at].options.is_latest = is_latest;
    Ok(at)
}

/// Checks that `groups` serve every kind of request, and that their timers fire.
pub(super) fn check_service(cluster: &mut ServerCluster, groups: &[usize]) -> Step {
    let mut groups = groups.to_vec();
    groups.retain(|group| cluster.context.wanted_groups().contains(group));
    cluster.while_idle(|cluster| {
        cluster.probe(ProbeKind::Requests, groups.clone())?;
        cluster.probe(ProbeKind::Lease, groups)
    })
}
