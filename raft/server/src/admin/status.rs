//! The status of a cluster, of its servers, and of their replicas. The command `quorate`, the dashboard, the
//! metrics and the checks before operations all read these.
//!
//! Statuses are sent as JSON. Servers and programs of different releases understand each other: they ignore
//! unknown fields, and missing fields get their default values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Comparison, Condition, ConditionKind, Failure, Health, MemberStatus, ReplicaRole, Severity};
use crate::{
    NodeId,
    client::RpcError,
    consensus::{LogIndex, Term},
    group::GroupId,
    node::Totals,
    protocol::ReplicaDigest,
    util::hexadecimal,
};

/// What the servers of a cluster have answered at one moment. [`Admin::status`](super::Admin::status) returns
/// it, and `quorate status --json` prints it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// How many more failures the cluster can take, and what is wrong.
    pub health: Health,
    /// The server that leads the main group. One that was cut off may still believe that it does, but its
    /// term is lower.
    pub leader: Option<NodeId>,
    /// The address of every server that any of them lists. For one that has answered, it is the address that
    /// was asked. It is `None` if the server does not listen, or if another server has taken it.
    pub addresses: BTreeMap<NodeId, Option<String>>,
    /// The servers that have answered.
    pub servers: BTreeMap<NodeId, ServerStatus>,
    /// Why each of the others has not.
    pub unreachable: BTreeMap<NodeId, String>,
}

/// The status of a server at one moment. [`Server::server_status`](crate::Server::server_status) returns that
/// of the local one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServerStatus {
    /// The id of the cluster. In JSON it is a string, because many programs round such large numbers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// The id of the server.
    pub id: NodeId,
    /// The address at which other servers and clients reach this server, or `None` if it does not listen.
    pub address: Option<String>,
    /// The version of this library on the server.
    pub library_version: String,
    /// The time of the machine's clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The time since the server was started, in milliseconds.
    pub uptime_ms: u64,
    /// Its [priority](crate::ServerBuilder::leader_priority) as a leader.
    pub priority: u32,
    /// Its replica of the main group.
    pub main: ReplicaStatus,
    /// The servers of the cluster as far as this one knows, including those that are joining or leaving, each
    /// with its address if it has one.
    pub addresses: BTreeMap<NodeId, Option<String>>,
    /// The [read replicas](crate::ServerBuilder::learner) that have joined. Other learners are still joining,
    /// or are being promoted or removed.
    pub read_replicas: Vec<NodeId>,
    /// The size of the log's entries and of its snapshots, in bytes.
    pub log_bytes: u64,
    /// The size of the log's files, in bytes. They are created with their full size in advance, so even an
    /// empty log has one segment.
    pub allocated_bytes: u64,
    /// The free space on the disk in bytes, or `None` if its file system does not tell.
    pub free_bytes: Option<u64>,
    /// Counters since the start of the server, for all its groups together.
    pub totals: Totals,
    /// What is wrong with the server now, the most severe first. There are at most 20 conditions of one kind.
    pub conditions: Vec<Condition>,
    /// The groups on this server whose replicas have different states, at most 20. Each is among the
    /// conditions too.
    pub differences: Vec<Comparison>,
    /// The number of replicas on this server that are never compared with others, because their states supply
    /// no digest.
    pub replicas_without_digest: u64,
    /// The replicas on this server whose states have failed, at most 20. Each is among the conditions too.
    pub failures: Vec<Failure>,
    /// The latest events, in the order in which they happened.
    pub events: Vec<Event>,
    /// The servers to which this one has a working connection.
    pub connected: Vec<NodeId>,
    /// The voters of the cluster's groups. Groups with the same voters share one item, unless a replica is
    /// unhealthy.
    pub quorums: Vec<Quorum>,
    /// The servers that must count as unhealthy in every group: this one if its disk hangs, and any that is
    /// unhealthy in more than 100 groups.
    pub unhealthy: Vec<NodeId>,
}

/// The status of a group's replica on one server, at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The server on which it runs.
    pub server: NodeId,
    /// Its role in the group.
    pub role: ReplicaRole,
    /// The latest term that it has seen.
    pub term: Term,
    /// The server of the current leader, if the replica knows one.
    pub leader: Option<NodeId>,
    /// Whether the replica is quiesced, because the group is idle.
    pub is_quiesced: bool,
    /// The active version of the group's state.
    pub state_version: u32,
    /// The latest version of the state that the server's program supports.
    pub known_state_version: u32,
    /// The last entry of its log.
    pub last: LogIndex,
    /// The last entry that it knows to be committed.
    pub committed: LogIndex,
    /// The last entry that it has applied.
    pub applied: LogIndex,
    /// All replicas of the group, as far as this one knows. Only the leader knows how much of the log the
    /// others have.
    pub members: Vec<MemberStatus>,
    /// Why the replica no longer applies commands, if its state has failed.
    pub failure: Option<Failure>,
    /// Its last few digests, the oldest first.
    pub(crate) digests: Vec<ReplicaDigest>,
    /// The last index at which it was equal to all others that were compared, or 0.
    pub(crate) equal_at: u64,
}

/// Where a named group runs. [`Admin::groups`](super::Admin::groups) and
/// [`Server::groups`](crate::Server::groups) return it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The name of the group.
    pub name: String,
    /// The id of the group. If a group is removed and then created again with the same name, it gets a new
    /// id.
    pub id: GroupId,
    /// The servers that have its voting replicas. While the group [is moving](Self::is_moving), these are the
    /// servers to which it moves.
    pub servers: Vec<NodeId>,
    /// The servers that have its replicas without a vote: read replicas, and servers that are joining.
    pub learners: Vec<NodeId>,
    /// The server that leads the group, if that is known.
    pub leader: Option<NodeId>,
    /// The last entry that the replica has applied, or `None` if no replica was asked. To find out how busy a
    /// group is, compare two of these numbers.
    pub applied: Option<u64>,
    /// Whether a replica is being moved, added or removed.
    pub is_moving: bool,
}

/// The servers that vote in a group, from which [`Health`] computes how many failures it can take.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Quorum {
    /// The name of the group, or of the first one with these voters.
    pub group: String,
    /// The servers whose replicas vote.
    pub voters: Vec<NodeId>,
    /// During a change of the membership, the earlier voters, which need a majority too. Otherwise empty.
    pub outgoing: Vec<NodeId>,
    /// The servers whose replicas do not do their part, as far as the reporting server knows.
    pub unhealthy: Vec<NodeId>,
}

/// An important message from the log of a server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Event {
    /// The time of the event by the machine's clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The level or the tag of the message: `warning`, `error`, `start`, `election`, `follow` if the server
    /// has learned who leads, `membership`, or `resolved` if a condition has ended.
    pub kind: String,
    /// The message.
    pub text: String,
}

impl ClusterStatus {
    /// Combines the answers from these addresses.
    pub(crate) fn of(mut answers: BTreeMap<Option<String>, Result<ServerStatus, RpcError>>) -> Self {
        // A server that was removed may still answer.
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
                "another server has its address, and no new one is known"
            } else {
                "it has not been asked yet"
            };
            status.unreachable.insert(*server, error.unwrap_or_else(|| other.to_owned()));
        }
        for (address, server) in
            answers.into_iter().filter_map(|(address, answer)| Some((address, answer.ok()?)))
        {
            status.unreachable.remove(&server.id);
            status.addresses.insert(server.id, address);
            status.servers.insert(server.id, server);
        }
        let leaders = status.servers.values().filter(|server| server.main.role == ReplicaRole::Leader);
        status.leader = leaders.max_by_key(|server| server.main.term).map(|server| server.id);
        status.health = Health::of(&status);
        status
    }

    /// Returns the addresses of the servers that have answered. The one in this process may have none.
    pub(super) fn answering(&self) -> BTreeMap<NodeId, Option<String>> {
        self.servers.keys().map(|server| (*server, self.addresses[server].clone())).collect()
    }
}

impl ServerStatus {
    /// Returns the conditions because of which clients should not be sent to this server: the critical ones
    /// of the server, of its main group and of the metadata. The server is **ready** if there is none. The
    /// guide (`docs/guide/operations.md`) says more.
    pub fn readiness_failures(&self) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().filter(|it| it.severity == Severity::Critical && !it.is_of_named_group())
    }

    /// Returns the conditions that only a restart may end: the server has stopped, or one of these two groups
    /// is stuck. The server is **live** if there is none.
    pub fn liveness_failures(&self) -> impl Iterator<Item = &Condition> {
        self.readiness_failures()
            .filter(|it| matches!(it.kind, ConditionKind::Stopped | ConditionKind::ReplicaStalled))
    }
}

impl ReplicaStatus {
    /// Returns a key that is greatest for the replica that knows most about its group.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        (self.role == ReplicaRole::Leader, self.term, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_of_another_release_is_understood() {
        let main = ReplicaStatus { leader: Some(NodeId(1)), ..ReplicaStatus::default() };
        let status = ServerStatus { cluster: u64::MAX, id: NodeId(3), main, ..ServerStatus::default() };
        let json = serde_json::to_string(&status).unwrap();
        assert!(json.contains("\"cluster\":\"ffffffffffffffff\""), "{json}");
        let newer = json.replacen('{', "{\"news\":[1],", 1);
        let older = r#"{"cluster":"ffffffffffffffff","id":3,"main":{"leader":1}}"#;
        for json in [&json, &newer, older] {
            assert_eq!(serde_json::from_str::<ServerStatus>(json).unwrap(), status);
        }
    }
}
