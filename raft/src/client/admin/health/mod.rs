//! Judges a cluster by the reports of its servers. This is a pure function, and the command `quorate`, the dashboard and the
//! metrics all use it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::Serialize;

use super::reports::ServerStatus;
use crate::{
    health::{Condition, Kind, Severity},
    protocol::{QuorumReport, ServerReport},
};

/// The health of a cluster at one moment. [`Admin::health`](super::Admin::health) returns it, and it prints as one sentence.
/// [The guide](crate::guide::health) explains how it is computed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// How many more servers may fail, whichever they are, so that every group still makes progress. `None` if a group has no
    /// majority of healthy voters now. In doubt, the number is too low.
    pub fault_tolerance: Option<usize>,
    /// The name of a group with the lowest fault tolerance. Empty for the main group.
    pub weakest_group: String,
    /// What an operator must look into, the most severe first. The cluster is healthy if this is empty.
    pub problems: Vec<String>,
    /// The conditions that are only [notices](Severity::Notice).
    pub notices: Vec<String>,
    /// For the node id of each server, how many committed entries of the main group it has not applied. For a server that does
    /// not answer, this is the number of entries that it lacks, as far as the leader knows.
    pub behind: BTreeMap<u64, u64>,
}

/// The servers that have answered, by their node ids.
struct Reports<'a>(BTreeMap<u64, &'a ServerReport>);

impl Health {
    /// Judges a cluster by the [reports](super::Admin::reports) of its servers.
    #[must_use]
    pub fn of(servers: &[ServerStatus]) -> Self {
        let answers = servers.iter().filter_map(|server| server.report.as_ref().ok());
        let reports = Reports(answers.map(|report| (report.node, report)).collect());
        let quorums = reports.quorums();
        let tolerances =
            quorums.iter().map(|(quorum, healthy)| (reports.fault_tolerance(quorum, healthy), &quorum.group));
        let (fault_tolerance, weakest_group) =
            tolerances.min().map(|(least, group)| (least, group.clone())).unwrap_or_default();
        let mut problems: Vec<_> = servers.iter().filter_map(describe_silence).collect();
        problems.extend(reports.describe(|severity| severity == Severity::Critical));
        problems.extend(reports.describe(|severity| severity == Severity::Warning));
        problems.extend(reports.missing_links());
        if problems.is_empty() {
            // A server may know of a voter that was not asked, or that has not noticed its own trouble yet.
            problems.extend(quorums.iter().find_map(|(quorum, healthy)| {
                let voter =
                    quorum.voters.iter().chain(&quorum.outgoing).find(|voter| !healthy.contains(voter))?;
                Some(format!("n{voter} does not do its part in {}", describe_group(&quorum.group)))
            }));
        }
        if problems.is_empty() && fault_tolerance.is_none() {
            problems.push("no server knows the voters of the cluster".to_owned());
        }
        let notices = reports.describe(|severity| severity == Severity::Notice);
        Self { fault_tolerance, weakest_group, problems, notices, behind: reports.behind() }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = describe_group(&self.weakest_group);
        let limit =
            if self.weakest_group.is_empty() { String::new() } else { format!(", because of {group}") };
        match self.fault_tolerance {
            None => write!(f, "There is no majority of healthy servers in {group}"),
            Some(0) => write!(f, "The cluster can take no more failures{limit}"),
            Some(1) => write!(f, "The cluster can take 1 more failure{limit}"),
            Some(failures) => write!(f, "The cluster can take {failures} more failures{limit}"),
        }
    }
}

impl<'a> Reports<'a> {
    /// Returns the sets of voters, each with those of them that are healthy. A voter is not if any server says so.
    fn quorums(&self) -> Vec<(&'a QuorumReport, Vec<u64>)> {
        let mut impaired = BTreeMap::<&str, BTreeSet<u64>>::new();
        for quorum in self.0.values().flat_map(|report| &report.quorums) {
            impaired.entry(&quorum.group).or_default().extend(&quorum.impaired);
        }
        // A server without a leader may have missed changes of the membership, so neither it nor its view counts.
        let (current, outdated): (Vec<&ServerReport>, Vec<_>) =
            self.0.values().partition(|report| report.leader.is_some());
        let is_healthy = |voter: &u64| {
            current.iter().any(|report| report.node == *voter)
                && !self.0.values().any(|report| report.impaired.contains(voter))
        };
        let with_healthy = |quorum: &'a QuorumReport| {
            let voters: BTreeSet<u64> = quorum.voters.iter().chain(&quorum.outgoing).copied().collect();
            let healthy = voters.difference(&impaired[quorum.group.as_str()]).copied();
            (quorum, healthy.filter(is_healthy).collect())
        };
        let views = if current.is_empty() { &outdated } else { &current };
        views.iter().flat_map(|report| &report.quorums).map(with_healthy).collect()
    }

    /// Returns how many of the `healthy` voters may fail.
    ///
    /// A leader needs only its own links. But when it fails, a follower that reaches a majority may lack entries, and one that has
    /// them may not reach a majority. So an election is certain only among a majority in which all reach each other.
    fn fault_tolerance(&self, quorum: &QuorumReport, healthy: &[u64]) -> Option<usize> {
        // During a change of the membership, both sets of voters need a majority (§6).
        let spare = |servers: &[u64]| {
            let spare_in = |voters: &Vec<u64>| {
                voters
                    .iter()
                    .filter(|voter| servers.contains(voter))
                    .count()
                    .checked_sub(voters.len() / 2 + 1)
            };
            let outgoing = if quorum.outgoing.is_empty() { &quorum.voters } else { &quorum.outgoing };
            spare_in(&quorum.voters).min(spare_in(outgoing))
        };
        let can_lead = |leader: &u64| {
            let followers: Vec<_> =
                healthy.iter().copied().filter(|other| self.are_linked(*leader, *other)).collect();
            spare(&followers).is_some()
        };
        spare(&self.fully_linked(healthy)).or_else(|| healthy.iter().any(can_lead).then_some(0))
    }

    /// Leaves out the server with the most missing links until all others reach each other. Finding the largest such set
    /// would take exponential time, and this differs from it only if many links are missing.
    fn fully_linked(&self, servers: &[u64]) -> Vec<u64> {
        let mut linked = servers.to_vec();
        loop {
            let missing =
                |server: &u64| linked.iter().filter(|other| !self.are_linked(*server, **other)).count();
            match linked.iter().copied().max_by_key(missing).filter(|worst| missing(worst) > 0) {
                Some(worst) => linked.retain(|server| *server != worst),
                None => return linked,
            }
        }
    }

    fn reaches(&self, from: u64, to: u64) -> bool {
        from == to || self.0.get(&from).is_some_and(|report| report.connected.contains(&to))
    }

    /// Each server sends over its own connection, so a request and its response need both.
    fn are_linked(&self, one: u64, other: u64) -> bool {
        self.reaches(one, other) && self.reaches(other, one)
    }

    /// Describes the missing connections between members that answer, unless a condition does so already.
    fn missing_links(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (from, report) in &self.0 {
            let is_told = |to: u64| {
                report.conditions.iter().any(|it| it.name == Kind::Disconnected.name() && is_about(it, to))
            };
            let others = report.members.iter().map(|member| member.node).filter(|to| self.0.contains_key(to));
            let missing = others.filter(|to| !self.reaches(*from, *to) && !is_told(*to));
            lines.extend(missing.map(|to| format!("n{from} has no connection to n{to}")));
        }
        lines
    }

    /// Describes the conditions of some severity, each with the servers that have it.
    fn describe(&self, is_meant: impl Fn(Severity) -> bool) -> Vec<String> {
        let mut said: Vec<(String, Vec<String>)> = Vec::new();
        for (node, report) in &self.0 {
            let absent: Vec<_> = report
                .members
                .iter()
                .map(|member| member.node)
                .filter(|it| !self.0.contains_key(it))
                .collect();
            // About a server that does not answer, it is enough to know that the leader misses it too.
            let is_consequence = |it: &Condition| {
                it.name != Kind::MemberSilent.name() && absent.iter().any(|server| is_about(it, *server))
            };
            for condition in
                report.conditions.iter().filter(|it| is_meant(it.severity) && !is_consequence(it))
            {
                let text = condition.to_string();
                match said.iter_mut().find(|(known, _)| *known == text) {
                    Some((_, servers)) => servers.push(format!("n{node}")),
                    None => said.push((text, vec![format!("n{node}")])),
                }
            }
        }
        let line = |(text, by): (String, Vec<String>)| {
            format!("{} {}: {text}", by.join(", "), if by.len() == 1 { "says" } else { "say" })
        };
        said.into_iter().map(line).collect()
    }

    fn behind(&self) -> BTreeMap<u64, u64> {
        let committed = self.0.values().map(|report| report.committed).max().unwrap_or_default();
        let leader =
            self.0.values().filter(|report| report.role == "leader").max_by_key(|report| report.term);
        let members = leader.iter().flat_map(|leader| &leader.members);
        let mut behind: BTreeMap<_, _> =
            members.filter_map(|member| Some((member.node, member.behind?))).collect();
        behind.extend(self.0.iter().map(|(node, report)| (*node, committed.saturating_sub(report.applied))));
        behind
    }
}

fn is_about(condition: &Condition, server: u64) -> bool {
    condition.subject == format!("n{server}")
}

fn describe_silence(server: &ServerStatus) -> Option<String> {
    let name = server.node.map_or_else(String::new, |node| format!("n{node} at "));
    Some(format!("no answer from {name}{}: {}", server.address, server.report.as_ref().err()?))
}

fn describe_group(name: &str) -> String {
    if name.is_empty() { "the main group".to_owned() } else { format!("the group {name}") }
}

#[cfg(test)]
mod tests;
