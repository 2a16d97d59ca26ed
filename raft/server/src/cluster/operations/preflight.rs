//! Preflight checks, which use the servers' statuses to reject an operation that would cause an outage or lose
//! data.

use std::collections::BTreeSet;

use super::Operations;
use crate::{
    admin::{AdminError, BlockedOn, Comparison, RejectionCause, Unhealthy, VoterHealth},
    group::{MAIN_NAME, METADATA_NAME, describe_group},
    metadata::{ClusterMetadata, MetadataCommand, ServerId},
    services::PROBE_TIMEOUT,
};

/// Builds an error that names the consequence and the server at fault. Returns `InProgress` if waiting may
/// help.
fn check_failed(consequence: &str, server: ServerId, problem: Unhealthy<'_>) -> AdminError {
    let remedy = if problem == Unhealthy::NoAnswer { "start" } else { "repair" };
    let reason = format!("{consequence}; {remedy} {server} first ({server} {problem})");
    if problem.is_fault() {
        AdminError::Rejected { cause: RejectionCause::Unhealthy, message: reason }
    } else {
        AdminError::InProgress(reason)
    }
}

impl Operations {
    /// Runs `check` on the statuses of all servers. Rejects the operation if the check finds a fault or keeps
    /// failing throughout the grace period.
    pub(super) fn preflight<T>(
        &self,
        blocked_on: &BlockedOn,
        check: impl Fn(&VoterHealth<'_>) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        self.metadata.retry_with_grace(blocked_on, || {
            let servers = self.peers.collect_status(PROBE_TIMEOUT).servers;
            check(&VoterHealth::new(&servers).accepting_failed_groups()).map(Some)
        })
    }
}

/// Fails with `consequence` unless `server` is healthy in the group with this name.
pub(super) fn check_healthy(
    health: &VoterHealth<'_>,
    server: ServerId,
    group: &str,
    consequence: &str,
) -> Result<(), AdminError> {
    let problem = health.problem(server.node_id(), group);
    problem.map_or(Ok(()), |problem| Err(check_failed(consequence, server, problem)))
}

/// Rejects removing `node` as a voter if that would leave a group without a healthy majority, or place a new
/// voter on an unhealthy server.
pub(super) fn check_removal(
    health: &VoterHealth<'_>,
    node: ServerId,
    before: &ClusterMetadata,
    command: MetadataCommand,
) -> Result<(), AdminError> {
    let mut after = before.clone();
    let (_, changed) = after.apply(command);
    let check_majority = |what: &str, group: &str, voters: BTreeSet<ServerId>| {
        health.check(group, &Vec::from_iter(voters.into_iter().map(ServerId::node_id))).map_err(
            |(server, problem)| {
                let consequence = format!("without {node}, {what} would lack a healthy majority");
                check_failed(&consequence, ServerId::of(server), problem)
            },
        )
    };
    check_majority("the cluster", MAIN_NAME, after.members.voters())?;
    check_majority("the cluster", METADATA_NAME, after.members.voters())?;
    let placements =
        changed.into_iter().filter_map(|group| before.groups.group(group).zip(after.groups.group(group)));
    for (old, new) in placements.filter(|(old, new)| old.members != new.members) {
        let name = &new.name;
        let servers = new.members.iter().copied().map(ServerId::of);
        check_majority(&describe_group(name), name, servers.clone().collect())?;
        for server in servers.filter(|server| !old.has_voter_on(*server)) {
            let consequence = format!(
                "the replica of {} on {node} would move to {server}, which is not healthy",
                describe_group(name)
            );
            // The server must also be healthy in the metadata group, from which it learns which replicas to
            // start.
            check_healthy(health, server, METADATA_NAME, &consequence)?;
            check_healthy(health, server, name, &consequence)?;
        }
    }
    Ok(())
}

/// Fails if promoting `node` would delete a copy that differs from the only voter of a single-replica group.
/// That copy may be the only correct one.
pub(super) fn check_promotion(
    health: &VoterHealth<'_>,
    node: ServerId,
    ClusterMetadata { groups, .. }: &ClusterMetadata,
) -> Result<(), AdminError> {
    for Comparison { group, states, .. } in health.divergences() {
        let placement = groups.find(group).and_then(|group| groups.group(group));
        let Some(placement) = placement.filter(|placement| placement.is_single_replica()) else { continue };
        let Some(equal) = states.iter().find(|servers| servers.contains(&node.node_id())) else { continue };
        if !equal.iter().any(|server| placement.has_voter_on(ServerId::of(*server))) {
            // Waiting may help, because the report outlasts a rebuild until the next comparison completes.
            return Err(AdminError::InProgress(format!(
                "promoting {node} would delete its copy of {}, which differs from the voter's; first run \
                 `quorate rebuild` for the incorrect one",
                describe_group(group)
            )));
        }
    }
    Ok(())
}

/// Fails if `new` is unhealthy in a group where `old` has a healthy voter. Other groups are ignored, because
/// a group that has failed on both servers must not block the replacement.
pub(super) fn check_replacement(
    health: &VoterHealth<'_>,
    old: ServerId,
    new: ServerId,
    metadata: &ClusterMetadata,
) -> Result<(), AdminError> {
    let names = metadata.groups.groups().filter(|(_, placement)| placement.has_voter_on(old));
    let names = names.map(|(_, placement)| &placement.name);
    for name in names.filter(|name| health.problem(old.node_id(), name).is_none()) {
        check_healthy(health, new, name, &format!("cannot replace {old} with unhealthy server {new}"))?;
    }
    Ok(())
}
