//! Combines the statuses of all servers into the status of their cluster.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{ConditionKind, Health, ReplicaRole, ServerStatus};
use crate::{NodeId, protocol::RpcError};

/// The combined status of a cluster's servers at a point in time. Returned by
/// [`Admin::status`](super::Admin::status) and printed by `quorate status --json`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster's fault tolerance and current problems.
    pub health: Health,
    /// The main group's leader. A partitioned server may also still consider itself leader, but with a lower
    /// term.
    pub leader: Option<NodeId>,
    /// The address of every server listed in any status. For a server that responded, this is the address
    /// that was contacted. `None` if the server is not listening, or if another server has taken over its
    /// address.
    pub addresses: BTreeMap<NodeId, Option<String>>,
    /// The statuses of the servers that responded.
    pub servers: BTreeMap<NodeId, ServerStatus>,
    /// The servers that did not respond, each with the reason.
    pub unreachable: BTreeMap<NodeId, String>,
    /// The addresses given to the [`Admin`](super::Admin) at which a server of another cluster responded, each with
    /// a description of that cluster. The other fields describe only the admin's own cluster.
    pub other_clusters: BTreeMap<String, String>,
}

impl ClusterStatus {
    /// Builds the cluster status from the responses, keyed by address.
    pub(crate) fn of(mut answers: BTreeMap<Option<String>, Result<ServerStatus, RpcError>>) -> Self {
        // A removed server may still respond. Drop the status of a stopped server that no running server
        // lists as a member.
        let runs =
            |server: &ServerStatus| server.conditions.iter().all(|it| it.kind != ConditionKind::Stopped);
        let members: Vec<_> = answers
            .values()
            .flatten()
            .filter(|it| runs(it))
            .flat_map(|it| it.addresses.keys().copied())
            .collect();
        answers.retain(|_, answer| {
            members.is_empty() || answer.as_ref().map_or(true, |it| runs(it) || members.contains(&it.id))
        });
        let listed = answers.values().flatten().flat_map(|server| server.addresses.clone());
        let mut status = Self { addresses: listed.collect(), ..Self::default() };
        for (server, address) in &status.addresses {
            let answer = if address.is_some() { answers.get(address) } else { None };
            let error = answer.and_then(|answer| answer.as_ref().err()).map(RpcError::to_string);
            let other = if address.is_none() || answer.is_some() {
                "another server took over its address, and its new address is unknown"
            } else {
                "it has not been contacted yet"
            };
            status.unreachable.insert(*server, error.unwrap_or_else(|| other.to_owned()));
        }
        for (address, answer) in answers {
            status.add_answer(address, answer);
        }
        let leaders = status.servers.values().filter(|server| server.main.role == ReplicaRole::Leader);
        status.leader = leaders.max_by_key(|server| server.main.term).map(|server| server.id);
        status.health = Health::of(&status);
        status
    }

    fn add_answer(&mut self, address: Option<String>, answer: Result<ServerStatus, RpcError>) {
        let other_cluster = match answer {
            // One process advertises one address, even if it is reached at several.
            Ok(server) if self.servers.get(&server.id).is_some_and(|it| it.address != server.address) => {
                format!("a copy of cluster {:016x}, with a second {}", server.cluster, server.id)
            }
            Ok(server) => {
                self.unreachable.remove(&server.id);
                self.addresses.insert(server.id, address);
                self.servers.insert(server.id, server);
                return;
            }
            Err(error) => match error.other_cluster() {
                // `unreachable` already names another cluster at a member's address.
                Some(cluster) if !self.addresses.values().any(|it| *it == address) => {
                    format!("cluster {cluster:016x}")
                }
                Some(_) | None => return,
            },
        };
        if let Some(address) = address {
            self.other_clusters.insert(address, other_cluster);
        }
    }

    /// Returns the addresses of the servers that responded. The in-process server may have none.
    pub(super) fn answering(&self) -> BTreeMap<NodeId, Option<String>> {
        self.servers.keys().map(|server| (*server, self.addresses[server].clone())).collect()
    }
}
