//! Computes cluster health as a pure function of the server statuses.
//!
//! [`VoterHealth`] is the single definition of a healthy voter. Both [`Health`] and the safety checks for
//! membership changes and leadership transfers use it, so an operation never relies on a server that the
//! status reports as unhealthy.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::Serialize;

use super::{
    ClusterStatus, Comparison, Condition, ConditionKind as Kind, MAIN_GROUP, Quorum, ServerStatus, Severity,
};
use crate::{
    NodeId,
    group::{METADATA_NAME, describe_group},
    util::list,
};

/// The health of a cluster at a point in time. Displays as one sentence.
///
/// The fault tolerance follows these rules:
///
/// - **Only healthy voters count.** A voter is unhealthy if it does not respond, has a critical condition, or is
///   reported by its leader as unresponsive or behind. Read replicas and other learners do not count.
/// - **The weakest group determines the result.** A five-server cluster with a three-replica group tolerates
///   only one failure.
/// - **Connectivity between followers matters.** If the two followers in a three-server cluster cannot reach each
///   other, the cluster works, but they could not elect a new leader.
///
/// The result can be too low: a server counts as failed if the caller cannot reach it, and a group has no healthy
/// majority during an election or a leadership transfer. The rules ignore that servers may fail together, for
/// example because they share a rack or a power supply.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// The number of additional servers that can fail, in the worst case, without any group losing its
    /// quorum. `None` if a group already lacks a majority of healthy voters. The estimate is conservative.
    pub fault_tolerance: Option<usize>,
    /// The name of a group with the lowest fault tolerance.
    pub weakest_group: String,
    /// Problems that need an operator's attention, most severe first. Empty if the cluster is healthy.
    pub problems: Vec<String>,
    /// Each server's lag in the main group: the number of committed entries that it has not applied. For an
    /// unresponsive server, this is the number of committed entries missing from its log, and is omitted if
    /// the leader does not know it.
    pub behind: BTreeMap<NodeId, u64>,
}

impl Health {
    /// Computes the health from `status`, ignoring its [`health`](ClusterStatus::health) field.
    #[must_use]
    pub fn of(status: &ClusterStatus) -> Self {
        let voters = VoterHealth::new(&status.servers);
        let tolerance = |quorum: &Quorum| {
            (voters.fault_tolerance(quorum), quorum.group != MAIN_GROUP, quorum.group.clone())
        };
        let (fault_tolerance, _, weakest_group) =
            voters.quorums().map(tolerance).min().unwrap_or((None, false, MAIN_GROUP.to_owned()));
        let no_answer = |(server, error)| match &status.addresses[server] {
            Some(address) => format!("no response from {server} at {address}: {error}"),
            None => format!("no response from {server}: {error}"),
        };
        let mut problems = Vec::from_iter(describe_split(status));
        problems.extend(status.unreachable.iter().map(no_answer));
        problems.extend(
            [Severity::Critical, Severity::Warning]
                .into_iter()
                .flat_map(|it| describe_conditions(status, it)),
        );
        problems.extend(voters.missing_links());
        if problems.is_empty() {
            // Catch any unhealthy voter not listed above. Another server may report a voter that was not
            // queried, or that has not yet detected its own problem.
            problems.extend(voters.quorums().find_map(
                |Quorum { group, voters: incoming, outgoing, .. }| {
                    let (voter, problem) = incoming
                        .iter()
                        .chain(outgoing)
                        .find_map(|it| Some((it, voters.problem(*it, group)?)))?;
                    Some(format!("in {}, {voter} {problem}", describe_group(group)))
                },
            ));
        }
        if problems.is_empty() && fault_tolerance.is_none() {
            problems.push("no server knows the voters of the cluster".to_owned());
        }
        Self { fault_tolerance, weakest_group, problems, behind: behind(status) }
    }

    /// Predicts the cluster's health once `server` is no longer a voter, all else being equal. Assumes that
    /// each of its named-group replicas moves to another voter, if one is available.
    #[must_use]
    pub fn without(status: &ClusterStatus, server: NodeId) -> Self {
        let mut after = status.clone();
        after.unreachable.remove(&server);
        for ServerStatus { quorums, .. } in after.servers.values_mut() {
            let all = quorums.first().map(|main| main.voters.clone()).unwrap_or_default();
            for Quorum { voters, .. } in quorums.iter_mut().filter(|quorum| quorum.voters.contains(&server)) {
                voters.extend(all.iter().find(|other| !voters.contains(other)).copied());
                voters.retain(|voter| *voter != server);
            }
        }
        Self::of(&after)
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = describe_group(&self.weakest_group);
        let limit =
            if self.weakest_group == MAIN_GROUP { String::new() } else { format!(", because of {group}") };
        match self.fault_tolerance {
            None => write!(f, "There is no majority of healthy servers in {group}"),
            Some(0) => write!(f, "The cluster can tolerate no more failures{limit}"),
            Some(1) => write!(f, "The cluster can tolerate 1 more failure{limit}"),
            Some(failures) => write!(f, "The cluster can tolerate {failures} more failures{limit}"),
        }
    }
}

/// Lists the cluster behind each address, if there are several.
fn describe_split(status: &ClusterStatus) -> Option<String> {
    if status.other_clusters.is_empty() {
        return None;
    }
    let mut clusters = status.other_clusters.clone();
    for (server, address) in status.answering() {
        if let Some(address) = address {
            clusters.insert(address, format!("cluster {:016x}", status.servers[&server].cluster));
        }
    }
    Some(format!(
        "the addresses belong to different clusters, so clients may see different data ({}); keep one cluster, \
         or correct the address list",
        list(clusters.iter().map(|(address, cluster)| format!("{address} is in {cluster}")))
    ))
}

/// Describes the conditions of the given severity, each with the servers that report it.
fn describe_conditions(status: &ClusterStatus, severity: Severity) -> Vec<String> {
    let mut messages: Vec<(String, Vec<String>)> = Vec::new();
    for ServerStatus { id, conditions, .. } in status.servers.values() {
        // Omit secondary symptoms. Of the conditions about an unresponsive server, keep only the one that
        // says the leader cannot reach it either. For a follower whose log has diverged, omit
        // `FollowerBehind`, whose advice about the disk would be misleading.
        let is_consequence = |it: &Condition| match it.server.map(|other| status.servers.get(&other)) {
            Some(None) => it.kind != Kind::MemberUnresponsive,
            Some(Some(other)) => {
                it.kind == Kind::FollowerBehind
                    && other.conditions.iter().any(|own| own.kind == Kind::LogDiverged)
            }
            None => false,
        };
        // The metadata group and the main group run on the same servers, so they often report the same
        // problem.
        let is_repeated = |it: &Condition| {
            let is_same =
                |main: &Condition| main.group.as_deref() == Some(MAIN_GROUP) && main.message == it.message;
            it.group.as_deref() == Some(METADATA_NAME) && conditions.iter().any(is_same)
        };
        for condition in
            conditions.iter().filter(|it| it.severity == severity && !is_consequence(it) && !is_repeated(it))
        {
            let text = condition.to_string();
            match messages.iter_mut().find(|(known, _)| *known == text) {
                Some((_, servers)) => servers.push(id.to_string()),
                None => messages.push((text, vec![id.to_string()])),
            }
        }
    }
    let line = |(text, by): (String, Vec<String>)| {
        format!("{} {}: {text}", by.join(", "), if by.len() == 1 { "says" } else { "say" })
    };
    messages.into_iter().map(line).collect()
}

fn behind(ClusterStatus { leader, servers, .. }: &ClusterStatus) -> BTreeMap<NodeId, u64> {
    let committed = servers.values().map(|server| server.main.committed.0).max().unwrap_or_default();
    let members =
        leader.and_then(|leader| servers.get(&leader)).into_iter().flat_map(|leader| &leader.main.members);
    // Ignore a match index of 0. A new leader initializes every match index to 0, and an unresponsive
    // member's stays there.
    let matched = members.filter_map(|member| Some((member.id, member.matched.filter(|index| *index > 0)?)));
    let applied = servers.values().map(|server| (server.id, server.main.applied.0));
    // If both are known, the applied index overwrites the match index.
    let mut behind = BTreeMap::new();
    behind.extend(matched.chain(applied).map(|(server, index)| (server, committed.saturating_sub(index))));
    behind
}

/// Determines which voters are healthy and how many may fail, based on the statuses of the servers that
/// responded.
pub(crate) struct VoterHealth<'a> {
    servers: &'a BTreeMap<NodeId, ServerStatus>,
    /// Servers that at least one status reports as unhealthy in all groups.
    unhealthy_everywhere: BTreeSet<NodeId>,
    /// The (group, server) pairs that at least one status reports as unhealthy.
    unhealthy: BTreeSet<(&'a str, NodeId)>,
}

/// The reason a server does not count as a healthy voter. The message is meant to follow the server's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unhealthy<'a> {
    #[error("is not responding")]
    NoAnswer,
    /// The server reports this critical condition.
    #[error("says: {0}")]
    Condition(&'a Condition),
    /// The server has no leader, or its leader reports it as unresponsive or lagging.
    #[error("is not keeping up with a leader")]
    NotFollowing,
    /// The server cannot send to the given voter.
    #[error("has no connection to {0}")]
    NoConnection(NodeId),
}

impl Unhealthy<'_> {
    /// Returns whether the problem needs repair, as opposed to being expected briefly after startup or an
    /// election.
    pub(crate) const fn is_fault(self) -> bool {
        matches!(self, Self::Condition(it) if !matches!(it.kind, Kind::NoLeader | Kind::CatchingUp | Kind::GroupNotStarted))
    }
}

impl<'a> VoterHealth<'a> {
    pub(crate) fn new(servers: &'a BTreeMap<NodeId, ServerStatus>) -> Self {
        let unhealthy_everywhere = servers.values().flat_map(|server| &server.unhealthy).copied().collect();
        let quorums = servers.values().flat_map(|server| &server.quorums);
        let unhealthy = quorums
            .flat_map(|quorum| quorum.unhealthy.iter().map(|server| (&*quorum.group, *server)))
            .collect();
        Self { servers, unhealthy_everywhere, unhealthy }
    }

    /// Treats a group's halted replicas as healthy if the group has no healthy replica. They still vote, and
    /// must not block adding or removing servers.
    pub(crate) fn accepting_failed_groups(mut self) -> Self {
        for Quorum { group, voters, .. } in self.quorums().collect::<Vec<_>>() {
            if voters.iter().all(|voter| self.problem(*voter, group).is_some()) {
                for halted in self
                    .servers
                    .values()
                    .filter(|it| it.failures.iter().any(|failure| failure.group == *group))
                {
                    self.unhealthy.remove(&(group, halted.id));
                }
            }
        }
        self
    }

    /// Returns the divergences that any server reports.
    pub(crate) fn divergences(&self) -> impl Iterator<Item = &'a Comparison> + use<'a> {
        self.servers.values().flat_map(|server| &server.divergences)
    }

    /// Returns why `server` is unhealthy in `group`. A report from any one server is sufficient.
    pub(crate) fn problem(&self, server: NodeId, group: &str) -> Option<Unhealthy<'a>> {
        let Some(status) = self.servers.get(&server) else { return Some(Unhealthy::NoAnswer) };
        // A server that knows no leader for the main group and is also unhealthy in the metadata group is
        // probably partitioned, which affects its quiesced groups too.
        let is_cut_off = status.main.leader.is_none() && self.unhealthy.contains(&(METADATA_NAME, server));
        let is_everywhere = is_cut_off || self.unhealthy_everywhere.contains(&server);
        if !is_everywhere && !self.unhealthy.contains(&(group, server)) {
            return None;
        }
        let is_cause = |it: &&Condition| {
            it.severity == Severity::Critical && (is_everywhere || it.group.as_deref() == Some(group))
        };
        Some(status.conditions.iter().find(is_cause).map_or(Unhealthy::NotFollowing, Unhealthy::Condition))
    }

    /// Checks that a group could make progress with `voters`. On failure, returns one of the servers
    /// responsible.
    pub(crate) fn check(&self, group: &str, voters: &[NodeId]) -> Result<(), (NodeId, Unhealthy<'a>)> {
        let quorum = Quorum { group: group.to_owned(), voters: voters.to_vec(), ..Quorum::default() };
        if self.fault_tolerance(&quorum).is_some() {
            return Ok(());
        }
        let unhealthy = voters.iter().filter_map(|voter| Some((*voter, self.problem(*voter, group)?)));
        let missing_link = |from: &NodeId| {
            let to = voters.iter().find(|to| !self.reaches(*from, **to))?;
            Some((*from, Unhealthy::NoConnection(*to)))
        };
        // Prefer a transient problem, because the caller should retry in that case.
        let cause = unhealthy.min_by_key(|(_, problem)| problem.is_fault());
        cause.or_else(|| voters.iter().find_map(missing_link)).map_or(Ok(()), Err)
    }

    /// Returns each group's voters. A server without a leader may have missed membership changes, so its view
    /// is used only as a fallback.
    fn quorums(&self) -> impl Iterator<Item = &'a Quorum> + use<'a> {
        let has_leader = self.servers.values().any(|server| server.main.leader.is_some());
        let views = self.servers.values().filter(move |server| server.main.leader.is_some() == has_leader);
        views.flat_map(|server| &server.quorums)
    }

    /// Returns how many healthy voters may fail, or `None` if there are already too few.
    ///
    /// A current leader needs only its own links to a majority. After it fails, however, a follower that can
    /// reach a majority may lack entries, and one that has them may be unable to reach a majority. An
    /// election is therefore guaranteed to succeed only if a majority is fully connected.
    fn fault_tolerance(&self, quorum: &Quorum) -> Option<usize> {
        let voters: BTreeSet<NodeId> = quorum.voters.iter().chain(&quorum.outgoing).copied().collect();
        let healthy: Vec<_> =
            voters.into_iter().filter(|voter| self.problem(*voter, &quorum.group).is_none()).collect();
        // During a membership change, both voter sets need a majority (§6).
        let spare = |servers: &[NodeId]| {
            let spare_in = |voters: &Vec<NodeId>| {
                voters
                    .iter()
                    .filter(|voter| servers.contains(voter))
                    .count()
                    .checked_sub(voters.len() / 2 + 1)
            };
            let outgoing = if quorum.outgoing.is_empty() { &quorum.voters } else { &quorum.outgoing };
            spare_in(&quorum.voters).min(spare_in(outgoing))
        };
        let can_lead = |leader: &NodeId| {
            let followers: Vec<_> =
                healthy.iter().copied().filter(|other| self.are_linked(*leader, *other)).collect();
            spare(&followers).is_some()
        };
        spare(&self.fully_linked(&healthy)).or_else(|| healthy.iter().any(can_lead).then_some(0))
    }

    /// Greedily drops the server with the most missing links until the rest are fully connected. Finding the
    /// maximum clique would take exponential time, and the results differ only if many links are missing.
    fn fully_linked(&self, servers: &[NodeId]) -> Vec<NodeId> {
        let mut linked = servers.to_vec();
        loop {
            let missing =
                |server: &NodeId| linked.iter().filter(|other| !self.are_linked(*server, **other)).count();
            match linked.iter().copied().max_by_key(missing).filter(|worst| missing(worst) > 0) {
                Some(worst) => linked.retain(|server| *server != worst),
                None => return linked,
            }
        }
    }

    /// Describes missing connections between responsive servers, except those already reported by a
    /// condition.
    fn missing_links(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (from, status) in self.servers {
            let is_reported = |to| {
                status.conditions.iter().any(|it| it.kind == Kind::Disconnected && it.server == Some(to))
            };
            let others = status.addresses.keys().copied().filter(|to| self.servers.contains_key(to));
            let missing = others.filter(|to| !self.reaches(*from, *to) && !is_reported(*to));
            lines.extend(missing.map(|to| format!("{from} {}", Unhealthy::NoConnection(to))));
        }
        lines
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        from == to || self.servers.get(&from).is_some_and(|server| server.connected.contains(&to))
    }

    /// Returns whether the two servers can send to each other. Each server sends on its own outbound
    /// connection, so a round trip needs both directions.
    fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        self.reaches(one, other) && self.reaches(other, one)
    }
}
