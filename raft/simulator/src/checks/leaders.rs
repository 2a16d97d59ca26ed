//! Checks that leadership follows the servers' priorities.

use std::time::Duration;

use crate::{cluster::ServerCluster, context::Step, servers::config};

/// Waits until each group is led by one of its highest-priority voters. No faults may occur during the wait.
pub fn await_preferred_leaders(cluster: &mut ServerCluster) -> Step {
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
            let priority = |at| config::priority(&context.plan, at);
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
