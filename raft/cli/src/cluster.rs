//! Combines the reports of all servers of a cluster.

use quorate::{
    client::ServerStatus,
    runtime::{MemberReport, Severity},
    server::ServerReport,
};
use serde_json::{Value, json};

use crate::terminal::table::or_unknown;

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

    /// Returns the member with this address, or with this id, for example `n3`.
    pub(crate) fn find(&self, server: &str) -> Option<&MemberReport> {
        self.members().iter().find(|member| member.address == server || format!("n{}", member.node) == server)
    }

    /// Describes how many failures the cluster survives with the server at `added`, which has just become a voter.
    pub(crate) fn tolerance_with(&self, added: &str) -> String {
        // The leader's report may be a moment older than the change, and still show the new server as a learner.
        let is_voter = |member: &&MemberReport| member.role != "learner" || member.address == added;
        tolerance(self.members().iter().filter(is_voter).count())
    }

    /// Describes how many failures the cluster survives after `leaving` has left it.
    pub(crate) fn tolerance_without(&self, leaving: Option<&MemberReport>) -> String {
        let stays = |member: &&MemberReport| leaving.is_none_or(|leaving| leaving.node != member.node);
        tolerance(self.voters().filter(stays).count())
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

/// Describes how many failures a cluster with so many voters survives.
fn tolerance(servers: usize) -> String {
    match servers.saturating_sub(1) / 2 {
        0 if servers == 1 => "The cluster then has 1 server, and stops when that fails".to_owned(),
        0 => format!("The cluster then has {servers} servers, and stops when any of them fails"),
        survives => {
            format!("The cluster then has {servers} servers, and keeps working if {survives} of them fail")
        }
    }
}
