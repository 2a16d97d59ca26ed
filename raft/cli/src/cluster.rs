//! Combines the reports of all servers of a cluster.

use std::collections::BTreeSet;

use quorate::{
    client::ServerStatus,
    runtime::{Failure, MemberReport, Severity},
    server::ServerReport,
};
use serde_json::{Value, json};

use crate::table::or_unknown;

/// The answers of all servers of a cluster.
pub(crate) struct Cluster(pub(crate) Vec<ServerStatus>);

impl Cluster {
    pub(crate) fn reports(&self) -> impl Iterator<Item = &ServerReport> {
        self.0.iter().filter_map(|server| server.report.as_ref().ok())
    }

    /// Returns the server that is the leader. A server that was cut off may still believe that it is the leader, but
    /// its term is lower.
    pub(crate) fn leader(&self) -> Option<&ServerReport> {
        self.reports().filter(|report| report.role == "leader").max_by_key(|report| report.term)
    }

    /// Returns what the leader knows about a server.
    pub(crate) fn member(&self, node: Option<u64>) -> Option<&MemberReport> {
        self.leader()?.members.iter().find(|member| Some(member.node) == node)
    }

    /// Returns the members, as the leader sees them. Without a leader, every server still knows the members, but not
    /// how far they are.
    pub(crate) fn members(&self) -> &[MemberReport] {
        let best = self.leader().or_else(|| self.reports().max_by_key(|report| report.applied));
        best.map_or(&[], |report| &report.members)
    }

    fn voters(&self) -> impl Iterator<Item = &MemberReport> {
        self.members().iter().filter(|member| member.role != "learner")
    }

    /// Describes how many failures the cluster survives if `server` votes, or if it does not. The leader's report may be a moment
    /// older than that change.
    pub(crate) fn tolerance_if(&self, server: &str, votes: bool) -> String {
        let is_other =
            |member: &&MemberReport| member.address != server && format!("n{}", member.node) != server;
        match self.voters().filter(is_other).count() + usize::from(votes) {
            1 => "The cluster then has 1 server, and stops when that fails".to_owned(),
            servers @ ..3 => {
                format!("The cluster then has {servers} servers, and stops when any of them fails")
            }
            servers => format!(
                "The cluster then has {servers} servers, and keeps working if {} of them fail",
                (servers - 1) / 2
            ),
        }
    }

    /// Returns one line for each command at which a replica has failed.
    pub(crate) fn failed_commands(&self) -> BTreeSet<String> {
        let describe = |failure: &Failure| {
            let group = group_name(Some(&failure.group[..]).filter(|name| !name.is_empty()));
            Some(format!("the command at index {} of {group}: {}", failure.index, failure.command.as_ref()?))
        };
        self.reports().flat_map(|report| &report.failures).filter_map(describe).collect()
    }

    /// Returns one line with the most important facts.
    pub(crate) fn headline(&self) -> String {
        let id = self.reports().next().map_or(0, |report| report.cluster);
        let servers = match self.voters().count() {
            1 => "1 server".to_owned(),
            servers => format!("{servers} servers"),
        };
        let leader = self.leader().map_or_else(
            || "no leader".to_owned(),
            |leader| format!("led by n{} at {} (term {})", leader.node, leader.address, leader.term),
        );
        format!("cluster {id:016x}: {servers}, {leader}")
    }

    /// Returns the server's worst condition if it has a critical one, and otherwise what the leader is doing for it.
    pub(crate) fn state(&self, server: &ServerStatus) -> String {
        let conditions = server.report.iter().flat_map(|report| &report.conditions);
        let critical = conditions.into_iter().find(|condition| condition.severity == Severity::Critical);
        match (critical, self.member(server.node)) {
            (Some(condition), _) => condition.name.replace('_', " "),
            (None, Some(member)) if member.state == "this node" => "leading".to_owned(),
            (None, member) => or_unknown(member.map(|member| &member.state)),
        }
    }

    /// Returns the servers as JSON. `trouble` says why there is no report.
    pub(crate) fn json(&self) -> Value {
        let to_json = |server: &ServerStatus| {
            let (report, trouble) = (server.report.as_ref().ok(), server.report.as_ref().err());
            json!({ "node": server.node, "address": server.address, "report": report, "trouble": trouble })
        };
        self.0.iter().map(to_json).collect()
    }
}

pub(crate) fn group_name(group: Option<&str>) -> String {
    group.map_or_else(|| "the main group".to_owned(), |name| format!("the group {name}"))
}
