//! The statuses that a server reports, used by the `quorate` CLI, the dashboard, the metrics and the safety checks
//! for operations.
//!
//! Statuses are sent as JSON and are compatible across releases: unknown fields are ignored, and missing
//! fields take their default values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    NodeId,
    consensus::{LogIndex, Term},
    group::GroupId,
    node::{Condition, ConditionKind, Failure, MemberStatus, ReplicaRole, Severity, Totals},
    util::hexadecimal,
};

/// The status of a server at a point in time. [`Server::server_status`](crate::Server::server_status) returns
/// the local server's status.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServerStatus {
    /// The cluster ID. Serialized as a string, because many JSON parsers round large integers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// The server ID.
    pub id: NodeId,
    /// The address at which other servers and clients reach this server, or `None` if it is not listening.
    pub address: Option<String>,
    /// The version of this library on the server.
    pub library_version: String,
    /// The server's wall-clock time, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// The time since the server was started, in milliseconds.
    pub uptime_ms: u64,
    /// The server's [leader priority](crate::ServerBuilder::leader_priority).
    pub priority: u32,
    /// The server's replica of the main group.
    pub main: ReplicaStatus,
    /// The cluster members known to this server, including those that are joining or leaving, each with its
    /// address if it has one.
    pub addresses: BTreeMap<NodeId, Option<String>>,
    /// The [read replicas](crate::ServerBuilder::learner) that have joined. Other learners are still joining,
    /// or are being promoted or removed.
    pub read_replicas: Vec<NodeId>,
    /// The total size of log entries and snapshots, in bytes.
    pub log_bytes: u64,
    /// The total size of the log files, in bytes. Segments are preallocated, so even an empty log occupies
    /// one full segment.
    pub allocated_bytes: u64,
    /// Free disk space in bytes, or `None` if the file system does not report it.
    pub free_bytes: Option<u64>,
    /// Counters since the server started, summed over all its groups.
    pub totals: Totals,
    /// The server's current problems, most severe first. Limited to 20 conditions per kind.
    pub conditions: Vec<Condition>,
    /// Up to 20 groups on this server whose replicas have diverged. Each is also reported as a condition.
    pub divergences: Vec<Comparison>,
    /// The number of replicas on this server that are never checked for divergence, because their state
    /// machines provide no digest.
    pub replicas_without_digest: u64,
    /// Up to 20 replicas on this server whose state machines have failed. Each is also reported as a
    /// condition.
    pub failures: Vec<Failure>,
    /// The most recent events, oldest first.
    pub events: Vec<Event>,
    /// The servers to which this one has a working connection.
    pub connected: Vec<NodeId>,
    /// The voter sets of the cluster's groups. Groups with the same voters share one item, unless a replica
    /// is unhealthy.
    pub quorums: Vec<Quorum>,
    /// Servers to treat as unhealthy in every group: this server if its disk is hung, and any server that is
    /// unhealthy in more than 100 groups.
    pub unhealthy: Vec<NodeId>,
}

/// The status of a group's replica on one server, at a point in time.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The server that hosts the replica.
    pub server: NodeId,
    /// The replica's role in the group.
    pub role: ReplicaRole,
    /// The latest term that the replica has seen.
    pub term: Term,
    /// The server that hosts the current leader, if known.
    pub leader: Option<NodeId>,
    /// Whether the replica is quiesced, because the group is idle.
    pub is_quiesced: bool,
    /// The group's active state machine version.
    pub state_version: u32,
    /// The latest state machine version that the server's binary supports.
    pub known_state_version: u32,
    /// The index of the last log entry.
    pub last: LogIndex,
    /// The highest index that the replica knows to be committed.
    pub committed: LogIndex,
    /// The index of the last applied entry.
    pub applied: LogIndex,
    /// The group members known to this replica. Only the leader knows their replication progress.
    pub members: Vec<MemberStatus>,
    /// The state machine failure, if any, that stopped the replica from applying commands.
    pub failure: Option<Failure>,
    /// The most recent digests, oldest first.
    pub(crate) digests: Vec<ReplicaDigest>,
    /// The last index at which this replica matched all replicas it was compared with, or 0.
    pub(crate) equal_at: u64,
}

/// The placement of a named group. Returned by [`Admin::groups`](crate::Admin::groups) and
/// [`Server::groups`](crate::Server::groups).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The name of the group.
    pub name: String,
    /// The group ID. A group that is removed and recreated under the same name gets a new ID.
    pub id: GroupId,
    /// The servers that host voting replicas. While the group [is moving](Self::is_moving), these are the
    /// target servers.
    pub servers: Vec<NodeId>,
    /// The servers that host non-voting replicas: read replicas and joining servers.
    pub learners: Vec<NodeId>,
    /// The server that leads the group, if known.
    pub leader: Option<NodeId>,
    /// The replica's applied index, or `None` if no replica was queried. Sample it twice to measure how busy
    /// the group is.
    pub applied: Option<u64>,
    /// Whether a replica is being moved, added or removed.
    pub is_moving: bool,
}

/// A group's voters, from which [`Health`](crate::admin::Health) computes its fault tolerance.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Quorum {
    /// The group name. If several groups share these voters, the name of the first.
    pub group: String,
    /// The servers whose replicas vote.
    pub voters: Vec<NodeId>,
    /// During a membership change, the outgoing voters, of which a majority is also required. Otherwise
    /// empty.
    pub outgoing: Vec<NodeId>,
    /// The servers whose replicas the reporting server considers unhealthy.
    pub unhealthy: Vec<NodeId>,
}

/// An important message that a server logged.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Event {
    /// The wall-clock time of the event, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// The message's level or tag: `warning`, `error`, `start`, `election`, `follow` (the server discovered
    /// the leader), `membership`, or `resolved` (a condition cleared).
    pub kind: String,
    /// The message.
    pub text: String,
}

/// The result of comparing the states of a group's replicas at one log index. Returned by
/// [`GroupAdmin::verify`](crate::admin::GroupAdmin::verify).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Comparison {
    /// The name of the group.
    pub group: String,
    /// The log index at which the states were compared, or 0 if none were compared.
    pub index: LogIndex,
    /// The last earlier index at which the states are known to have been equal, or 0. If they have diverged,
    /// the cause is an entry after this index, up to and including [`index`](Self::index).
    pub equal_at: LogIndex,
    /// The compared servers, grouped by identical state, largest group first.
    pub states: Vec<Vec<NodeId>>,
    /// The servers whose replicas were not compared, each with the reason.
    pub unchecked: BTreeMap<NodeId, String>,
}

/// A replica's result for the `Digest` entry at `index`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaDigest {
    pub(crate) index: u64,
    /// The hash, or the reason it is unavailable. `None` while it is being computed.
    pub(crate) result: Option<Result<StateHash, String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateHash {
    pub(crate) value: u64,
    /// Identifies the executable and the state machine type.
    pub(crate) program: u64,
    /// The latest state machine version that the executable supports.
    pub(crate) version: u32,
    /// A hash of the names and types of the state's fields.
    pub(crate) layout: u64,
}

impl ServerStatus {
    /// Returns the conditions that make this server unfit to serve clients: critical conditions of the server
    /// itself, the main group or the metadata group. The server is **ready** if there are none. See the guide
    /// (`docs/guide/operations.md`).
    pub fn readiness_failures(&self) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().filter(|it| it.severity == Severity::Critical && !it.is_of_named_group())
    }

    /// Returns the conditions that only a restart may clear: the server has stopped, or its replica of the
    /// main or metadata group is stalled. The server is **live** if there are none.
    pub fn liveness_failures(&self) -> impl Iterator<Item = &Condition> {
        self.readiness_failures()
            .filter(|it| matches!(it.kind, ConditionKind::Stopped | ConditionKind::ReplicaStalled))
    }
}

impl ReplicaStatus {
    /// Returns a sort key that is highest for the most up-to-date replica.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        (self.role == ReplicaRole::Leader, self.term, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_compatible_across_releases() {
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
