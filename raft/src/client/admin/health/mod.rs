//! Judges a cluster by the reports of its servers. This is a pure function, and the command `quorate`, the dashboard and the
//! metrics all use it.

mod voters;

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

pub(crate) use self::voters::{Impairment, Reports};
use super::reports::ServerStatus;
use crate::{
    group::{METADATA_NAME, describe_group},
    health::{Condition, Kind, Severity},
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
    /// not answer, this is the number of committed entries that it lacks. It is missing if the leader does not know that.
    pub behind: BTreeMap<u64, u64>,
}

impl Health {
    /// Judges a cluster by the [reports](super::Admin::reports) of its servers.
    #[must_use]
    pub fn of(servers: &[ServerStatus]) -> Self {
        let reports = Reports::new(servers.iter().flat_map(|server| &server.report));
        let tolerances = reports.quorums().map(|quorum| (reports.fault_tolerance(quorum), &quorum.group));
        let (fault_tolerance, weakest_group) =
            tolerances.min().map(|(least, group)| (least, group.clone())).unwrap_or_default();
        let mut problems: Vec<_> = servers.iter().filter_map(describe_no_answer).collect();
        problems.extend(reports.describe(Severity::Critical));
        problems.extend(reports.describe(Severity::Warning));
        problems.extend(reports.missing_links());
        if problems.is_empty() {
            // A server may know of a voter that was not asked, or that has not noticed its own trouble yet.
            problems.extend(reports.quorums().find_map(|quorum| {
                let mut voters = quorum.voters.iter().chain(&quorum.outgoing);
                voters.find_map(|voter| {
                    let impairment = reports.impairment(*voter, &quorum.group)?;
                    Some(format!("in {}, n{voter} {impairment}", describe_group(&quorum.group)))
                })
            }));
        }
        if problems.is_empty() && fault_tolerance.is_none() {
            problems.push("no server knows the voters of the cluster".to_owned());
        }
        let notices = reports.describe(Severity::Notice);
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

impl Reports<'_> {
    /// Describes the missing connections between members that answer, unless a condition does so already.
    fn missing_links(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (from, report) in &self.by_node {
            let is_reported = |to: u64| {
                report.conditions.iter().any(|it| it.name == Kind::Disconnected.name() && is_about(it, to))
            };
            let others =
                report.members.iter().map(|member| member.node).filter(|to| self.by_node.contains_key(to));
            let missing = others.filter(|to| !self.reaches(*from, *to) && !is_reported(*to));
            lines.extend(missing.map(|to| format!("n{from} {}", Impairment::NoConnection(to))));
        }
        lines
    }

    /// Describes the conditions of one severity, each with the servers that have it.
    fn describe(&self, severity: Severity) -> Vec<String> {
        let mut messages: Vec<(String, Vec<String>)> = Vec::new();
        for (node, report) in &self.by_node {
            let absent: Vec<_> = report
                .members
                .iter()
                .map(|member| member.node)
                .filter(|it| !self.by_node.contains_key(it))
                .collect();
            // About a server that does not answer, it is enough to know that the leader misses it too.
            let is_consequence = |it: &Condition| {
                it.name != Kind::MemberSilent.name() && absent.iter().any(|server| is_about(it, *server))
            };
            // The metadata and the main group have the same servers, so they often have the same problem.
            let is_repeated = |it: &Condition| {
                let is_same = |main: &Condition| main.group.is_empty() && main.message == it.message;
                it.group == METADATA_NAME && report.conditions.iter().any(is_same)
            };
            let conditions = report.conditions.iter().filter(|it| it.severity == severity);
            for condition in conditions.filter(|it| !is_consequence(it) && !is_repeated(it)) {
                let text = condition.to_string();
                match messages.iter_mut().find(|(known, _)| *known == text) {
                    Some((_, servers)) => servers.push(format!("n{node}")),
                    None => messages.push((text, vec![format!("n{node}")])),
                }
            }
        }
        let line = |(text, by): (String, Vec<String>)| {
            format!("{} {}: {text}", by.join(", "), if by.len() == 1 { "says" } else { "say" })
        };
        messages.into_iter().map(line).collect()
    }

    fn behind(&self) -> BTreeMap<u64, u64> {
        let committed = self.by_node.values().map(|report| report.committed).max().unwrap_or_default();
        let leader =
            self.by_node.values().filter(|report| report.role == "leader").max_by_key(|report| report.term);
        let members = leader.iter().flat_map(|leader| &leader.members);
        // A new leader starts with 0 for every member, and learns nothing about one that does not answer.
        let matched =
            members.filter_map(|member| Some((member.node, member.matched.filter(|index| *index > 0)?)));
        let applied = self.by_node.iter().map(|(node, report)| (*node, report.applied));
        // Where there are both, the later one stays.
        let mut behind = BTreeMap::new();
        behind.extend(matched.chain(applied).map(|(node, index)| (node, committed.saturating_sub(index))));
        behind
    }
}

fn is_about(condition: &Condition, server: u64) -> bool {
    condition.subject == format!("n{server}")
}

fn describe_no_answer(server: &ServerStatus) -> Option<String> {
    let name = server.node.map_or_else(String::new, |node| format!("n{node} at "));
    Some(format!("no answer from {name}{}: {}", server.address, server.report.as_ref().err()?))
}

#[cfg(test)]
mod tests;
