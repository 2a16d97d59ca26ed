//! Checks that the cluster settles when nothing fails, and that clients are served whenever a majority is
//! reachable.

use std::{collections::BTreeSet, time::Duration};

use super::repairs::check_repairs_last;
use crate::{
    plan::ClientRoute,
    servers::{
        Step, api, clients,
        cluster::ServerCluster,
        hosts::{Host, Hosts},
        ledger::{LATEST, View},
        names,
        operators::failures::check_skips,
        program::Status,
        scenarios::{divergence::check_digests, health::await_health},
        shared::{ClientId, ProbeKind, name_of},
        workload::{self, check_workloads},
    },
};

/// The guarantee that clients are served while a majority of their group is reachable.
pub(in crate::servers) const PROGRESS: &str = "progress of clients";

/// Ends all faults, and runs the final checks.
pub(in crate::servers) fn liveness_phase(cluster: &mut ServerCluster) -> Step {
    cluster.context.note("the liveness phase begins");
    cluster.heal()?;
    check_repairs_last(cluster)?;
    if workload::exists() {
        clients::finish_tasks(cluster)?;
    }
    cluster.context.lock().is_idle = true;
    if workload::programs::has_earlier() {
        // Finish the upgrade first: the next probe compares replica states, which requires the new version.
        cluster.converge()?;
    }
    if workload::exists() {
        cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    } else {
        cluster.probe(ProbeKind::Requests, cluster.context.wanted_groups())?;
        let group = cluster.random.pick(&cluster.context.wanted_groups()).copied();
        cluster.probe(ProbeKind::Notification, group.into_iter().collect())?;
    }
    cluster.converge()?;
    check_skips(&cluster.hosts)?;
    check_digests(cluster)?;
    if !workload::exists() {
        await_health(cluster)?;
        await_preferred_leaders(cluster)?;
    }
    check_workloads(cluster)
}

/// Waits until each group is led by one of its highest-priority voters. No faults may occur during the wait.
pub(in crate::servers) fn await_preferred_leaders(cluster: &mut ServerCluster) -> Step {
    // Leadership may move via a medium-priority server, and each transfer may incur the maximum backoff.
    const BACKOFFS: Duration = Duration::from_secs(2 * 360);
    let trouble = |ServerCluster { hosts, context, .. }: &ServerCluster| {
        context.wanted_groups().into_iter().find_map(|group| {
            let votes = |at: &usize| {
                hosts[*at].status().is_some_and(|status| match status.group(group) {
                    Some(placement) => placement.servers.contains(&hosts[*at].address()),
                    None => group == 0 && status.is_voter(),
                })
            };
            let priority = |at| api::priority(&context.plan, at);
            let highest = hosts.wanted().into_iter().filter(votes).map(priority).max()?;
            let actual = hosts.leader_of(group).map_or(0, priority);
            if actual >= highest {
                return None;
            }
            Some(format!("the leader of group {group} has priority {actual}, expected {highest}"))
        })
    };
    cluster.run_until(BACKOFFS, |cluster| trouble(cluster).is_none())?;
    cluster.expect(trouble)
}

/// Describes how a named group in a server's `status` differs from what the operators want, if it does.
pub(in crate::servers) fn why_group_unsettled(
    hosts: &Hosts,
    group: usize,
    status: &Status,
) -> Option<String> {
    let state = &hosts.context.lock().groups[group];
    let Some(overview) = status.group(group) else {
        return if state.is_wanted { Some(format!("no group {}", name_of(group))) } else { None };
    };
    let is_placed = !hosts.context.plan.groups[group - 1].voters.is_empty();
    let replicas_min = if is_placed { 1 } else { status.voters.len().min(3) };
    let is_voter =
        |server: &String| status.voters.iter().any(|node| status.addresses.get(node) == Some(server));
    let learners: BTreeSet<_> =
        status.learners.iter().filter_map(|node| status.addresses.get(node)).collect();
    let is_settled = state.is_wanted
        && !state.removed.contains(&overview.id)
        && status.started.get(&group) == Some(&state.incarnation)
        && !overview.is_moving
        && overview.servers.len() >= replicas_min
        && overview.servers.iter().all(is_voter)
        && learners == overview.learners.iter().collect();
    if is_settled {
        return None;
    }
    Some(format!("{overview:?} (started groups: {:?})", status.started))
}

/// Returns how long it may take to drain abandoned commands. With the smallest limits, a server executes one
/// command per connection at a time, in up to two round trips, and reads no further requests until its queue
/// is short.
pub(in crate::servers) fn backlog_time(hosts: &Hosts) -> Duration {
    4 * hosts.context.plan.network.delay_max * hosts.context.lock().abandoned_commands
}

/// Describes a client that has not completed the probe, if there is one.
pub(in crate::servers) fn unserved(cluster: &ServerCluster) -> Option<String> {
    let serves = |at: &usize| {
        let host = &cluster.hosts[*at];
        host.running.is_some()
            && host.is_established
            && cluster.context.lock().blocked != Some(*at)
            && !cluster.operators.is_removing(*at)
    };
    let hosts: Vec<_> = cluster.hosts.wanted().into_iter().filter(serves).map(Some).collect();
    let shared = cluster.context.lock();
    clients::programs(&cluster.context.plan).find_map(|(number, program)| {
        let hosts = if program.route == ClientRoute::Local { &hosts[..] } else { &[None] };
        hosts.iter().find_map(|host| {
            let result = shared.probe_results.get(&ClientId { number, host: *host });
            let waits_for = match result {
                Some(Some(request)) => request.as_str(),
                // The client has finished the probe.
                Some(None) => return None,
                None => "an earlier request",
            };
            let place = host.map_or(String::new(), |at| format!(" on {}", names::server(at)));
            Some(format!("client {number}{place} ({program:?}) is still waiting for {waits_for}"))
        })
    })
}

/// Describes a replica that is missing a command or a version upgrade, if there is one.
pub(in crate::servers) fn why_diverged(hosts: &Hosts, group: usize) -> Option<String> {
    let (incarnation, latest) = {
        let state = &hosts.context.lock().groups[group];
        (state.incarnation, state.history.latest)
    };
    let is_upgraded = hosts.iter().all(|host| !host.is_wanted || host.options.is_latest);
    let servers: Option<BTreeSet<_>> =
        hosts.statuses().find_map(|status| Some(status.group(group)?.servers.iter().cloned().collect()));
    let name = name_of(group);
    let mut first: Option<View> = None;
    hosts.wanted().into_iter().find_map(|at| {
        let host: &Host = &hosts[at];
        let has_replica = host.options.is_learner
            || servers.as_ref().is_none_or(|servers| servers.contains(&host.address()));
        let output = host.running.as_ref()?.output.lock();
        let sample = output.samples.get(&group).and_then(|samples| samples.front());
        let is_right = match sample.filter(|sample| sample.incarnation == incarnation) {
            Some(sample) => {
                let view = &sample.contents.view;
                has_replica
                    && view.position >= latest
                    && sample.contents.positions.len() as u64 == view.position
                    && (!is_upgraded || view.upgrades + 1 == LATEST)
                    && first.get_or_insert_with(|| view.clone()) == view
            }
            None => !has_replica && sample.is_none(),
        };
        if is_right {
            return None;
        }
        let view = sample.map(|sample| &sample.contents.view);
        Some(format!(
            "{} has {view:?} in group {name} on {servers:?}; clients saw position {latest}, and \
             another replica has {first:?}",
            names::server(at)
        ))
    })
}
