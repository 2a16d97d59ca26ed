//! Collects the reports of all servers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::de::DeserializeOwned;

use super::remote::{RemoteAdmin, not_understood};
use crate::{
    client::{
        connection::Connection,
        operation::{AdminBackend as _, OperationError},
    },
    env::Instant,
    group::GroupId,
    protocol::{GroupOverview, GroupRequest, Reason, ReplicaReport, Request, Response, ServerReport},
    runtime::{Outcome, Ticket},
    transport::tcp::{HandshakeError, Role},
    typed::CallError,
};

/// What [`Admin::reports`](super::Admin::reports) has found out about one server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerStatus {
    /// The id of the server's node in the main group: 3 for `n3`. `None` if the server has not answered, and the others
    /// do not know it.
    pub node: Option<u64>,
    /// The address of the server.
    pub address: String,
    /// The report of the server, or the reason why it has not answered.
    pub report: Result<ServerReport, String>,
}

impl RemoteAdmin {
    pub(super) fn reports(&self) -> Result<Vec<ServerStatus>, OperationError> {
        // The servers that the user has given may have been replaced, so begin with the members of the last time.
        let reported = self.reported.lock().clone();
        let mut servers = self.ask_for_reports(reported);
        for addresses in [self.pool.seeds(), self.pool.members()] {
            let is_new = |address: &String| servers.iter().all(|server| server.address != *address);
            if servers.iter().all(|server| server.report.is_err()) && addresses.iter().any(is_new) {
                servers = self.ask_for_reports(addresses);
            }
        }
        if servers.iter().all(|server| server.report.is_err()) {
            let forbidden = CallError::Forbidden { needs: Role::Admin }.to_string();
            if servers.iter().any(|server| server.report.as_ref().err() == Some(&forbidden)) {
                return Err(OperationError::Refused(forbidden));
            }
            let error = |server: &ServerStatus| {
                Some(format!("{}: {}", server.address, server.report.as_ref().err()?))
            };
            return Err(OperationError::Unreachable(
                servers.iter().filter_map(error).collect::<Vec<_>>().join("; "),
            ));
        }
        let members = servers.iter().filter(|server| server.node.is_some() && !server.address.is_empty());
        let members: Vec<_> = members.map(|server| server.address.clone()).collect();
        self.pool.learn(members.clone(), false);
        *self.reported.lock() = members;
        Ok(servers)
    }

    /// Asks the servers at these addresses, and then those that they list as members.
    pub(super) fn ask_for_reports(&self, mut next: Vec<String>) -> Vec<ServerStatus> {
        let (mut listed, mut asked) = (BTreeMap::<u64, String>::new(), BTreeSet::new());
        let mut servers: Vec<ServerStatus> = Vec::new();
        while !next.is_empty() {
            // Each round has the whole timeout. Otherwise one silent server would leave no time for the next round.
            let fresh = next.into_iter().filter(|address| asked.insert(address.clone()));
            for (address, response) in self.broadcast(fresh, &Request::Report) {
                let report = response.and_then(report_in);
                let members = report.iter().flat_map(|report: &ServerReport| &report.members);
                let members = members.filter(|member| !member.address.is_empty());
                listed.extend(members.map(|member| (member.node, member.address.clone())));
                servers.push(ServerStatus { node: None, address, report });
            }
            next = listed.values().filter(|address| !asked.contains(*address)).cloned().collect();
        }
        for server in &mut servers {
            if let (Ok(report), Some(expected)) = (&server.report, self.pool.pin().id())
                && report.cluster != expected
            {
                // It belongs to a predecessor, and has responded before a server of the restored cluster did.
                server.report =
                    Err(HandshakeError::OtherCluster { expected, found: report.cluster }.to_string());
            }
            let listed =
                listed.iter().find(|(_, address)| **address == server.address).map(|(node, _)| *node);
            server.node = server.report.as_ref().map(|report| report.node).ok().or(listed);
        }
        // A server that is down has no address if another one has taken it.
        let members = servers.iter().flat_map(|server| &server.report).flat_map(|report| &report.members);
        let lost: BTreeSet<_> =
            members.filter(|member| member.address.is_empty()).map(|member| member.node).collect();
        servers.extend(lost.into_iter().map(|node| ServerStatus {
            node: Some(node),
            address: String::new(),
            report: Err("another server has its address, and no new one is known".to_owned()),
        }));
        servers.sort_by_key(|server| (server.node.is_none(), server.node, server.report.is_err()));
        // A server may have been asked under two addresses.
        servers.dedup_by(|later, earlier| later.node.is_some() && later.node == earlier.node);
        servers
    }

    pub(super) fn groups(&self) -> Result<Vec<GroupOverview>, OperationError> {
        let mut groups = BTreeMap::<GroupId, GroupOverview>::new();
        loop {
            let after = groups.keys().next_back().copied().unwrap_or(GroupId::MAIN);
            let Ok(more) = report_in::<Vec<GroupOverview>>(self.request(&Request::ListGroups { after })?)
            else {
                return not_understood();
            };
            if more.is_empty() {
                break;
            }
            groups.extend(more.into_iter().map(|group| (group.id, group)));
        }
        let servers: BTreeSet<_> = groups.values().flat_map(|group| &group.servers).cloned().collect();
        for (server, response) in self.broadcast(servers, &Request::LedGroups) {
            let Ok(Response::LedGroups(led)) = response else { continue };
            for (group, applied) in led {
                if let Some(group) = groups.get_mut(&group) {
                    (group.leader, group.applied) = (Some(server.clone()), Some(applied));
                }
            }
        }
        Ok(groups.into_values().collect())
    }

    pub(super) fn group(&self, name: &str) -> Result<ReplicaReport, OperationError> {
        let group = self.find_group_anywhere(name)?;
        let Response::Routing(routing) = self.request(&GroupRequest::Routing.to(group))? else {
            return not_understood();
        };
        let responses = self.broadcast(routing.replicas.clone(), &GroupRequest::Report.to(group));
        let reports = responses.into_iter().filter_map(|(_, response)| response.and_then(report_in).ok());
        reports.max_by_key(|report: &ReplicaReport| (report.leads(), report.term, report.last)).ok_or_else(
            || {
                let servers = routing.replicas.join(", ");
                OperationError::Unreachable(format!(
                    "none of the servers with a replica of it answers: {servers}"
                ))
            },
        )
    }

    /// Like `find_group`, but a group that exists is also found while the metadata have no leader.
    fn find_group_anywhere(&self, name: &str) -> Result<GroupId, OperationError> {
        match self.request(&Request::FindGroup { name: name.to_owned(), must_exist: false }) {
            Ok(Response::Group(group)) => Ok(group),
            _ => self.find_group(name),
        }
    }

    /// Sends a request to all these servers at once. Returns the response of each, or the reason why there is none.
    fn broadcast(
        &self,
        addresses: impl IntoIterator<Item = String>,
        request: &Request,
    ) -> Vec<(String, Result<Response, String>)> {
        let connections = addresses.into_iter().map(|address| self.pool.to(&address));
        let sent: Vec<_> = connections.map(|connection| (connection.send(request), connection)).collect();
        let begin = Instant::now();
        let wait = |(ticket, connection): (Ticket<_>, Arc<Connection>)| {
            let response = match ticket.wait(self.timeout.saturating_sub(begin.elapsed())) {
                Ok(Outcome::Applied(response)) => Ok(response),
                Ok(Outcome::NotAccepted(_) | Outcome::Unknown(_)) => Err(connection.last_error().to_string()),
                Err(_) => Err("it has not answered in time".to_owned()),
            };
            (connection.address.clone(), response)
        };
        sent.into_iter().map(wait).collect()
    }
}

/// Decodes the report in a response, or describes why it contains none.
pub(crate) fn report_in<T: DeserializeOwned>(response: Response) -> Result<T, String> {
    match response {
        Response::Report(json) => {
            serde_json::from_slice(&json).map_err(|error| format!("its report is not understood: {error}"))
        }
        Response::Refused { reason: Reason::Forbidden { needs }, .. } => {
            Err(CallError::Forbidden { needs }.to_string())
        }
        Response::InProgress(obstacle) if !obstacle.is_empty() => Err(obstacle),
        Response::NoMember => Err("it does not belong to a cluster yet".to_owned()),
        _ => Err("it is still starting, or runs another release".to_owned()),
    }
}
