//! Reports on servers, for the command `quorate` and for other monitoring programs.
//!
//! Reports are sent as JSON. Servers and programs of different releases understand each other: they ignore unknown
//! fields, and missing fields get their default values.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Comparison;
use crate::{
    consensus::NodeId,
    group::{GroupId, METADATA_NAME},
    health::{Condition, Kind, Severity},
    runtime::{Failure, MemberReport, Totals},
};

/// The status of a server at one moment. [`Server::report`](crate::Server::report) returns it for the local server, and
/// [`Admin::reports`](crate::client::Admin::reports) for all servers of a cluster.
///
/// Only the leader knows how much of the log the other members have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServerReport {
    /// The id of the cluster. In JSON it is a string, because many programs round such large numbers.
    #[serde(with = "hexadecimal")]
    pub cluster: u64,
    /// The id of the server's node in the main group: 3 for `n3`.
    pub node: u64,
    /// The address at which other servers and clients reach this server.
    pub address: String,
    /// The version of this library on the server.
    pub library_version: String,
    /// The active version of the state.
    pub state_version: u32,
    /// The latest version of the state that the server's program supports.
    pub known_state_version: u32,
    /// The time of the machine's clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The time since the server was started, in milliseconds.
    pub uptime_ms: u64,
    /// Its role in the main group: `leader`, `follower`, `candidate`, `pre-candidate`, or `learner` if it has no vote;
    /// `stopped` if it has stopped.
    pub role: String,
    /// The latest term that it has seen.
    pub term: u64,
    /// The current leader, if the server knows one.
    pub leader: Option<u64>,
    /// The last entry of its log.
    pub last: u64,
    /// The last entry that is durable on its disk.
    pub durable: u64,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// The members of the cluster, as far as the server knows. A server that has been registered, but has not begun to
    /// receive the log, is a learner in the state `joining`.
    pub members: Vec<MemberReport>,
    /// The node ids of the [read replicas](crate::guide::read_replicas) that have joined. Other learners among the
    /// `members` are still joining, or are being promoted or removed.
    pub learners: Vec<u64>,
    /// The replicas of groups on this server, without the main group.
    pub groups: GroupsReport,
    /// The disk that holds the server's data.
    pub disk: DiskReport,
    /// Counters since the start of the server, for all its groups together.
    pub totals: Totals,
    /// The groups on this server whose replicas have different states, at most 20. Each is among the conditions too.
    pub differences: Vec<Comparison>,
    /// The replicas on this server that are never compared with others, because their states supply no digest.
    pub replicas_without_digest: u64,
    /// The replicas on this server whose states have failed: that of the main group, and those of at most 20 other groups. Each is
    /// also one of the conditions.
    pub failures: Vec<Failure>,
    /// What is wrong with the server now, the most severe first. There are at most 20 conditions of one kind.
    pub conditions: Vec<Condition>,
    /// The node ids of the servers to which this one has a working connection.
    pub connected: Vec<u64>,
    /// The voters of the cluster's groups. Groups with the same voters share one item, unless a replica is impaired.
    pub quorums: Vec<QuorumReport>,
    /// The node ids of the servers that must count as impaired in every group: this one if its disk hangs, and any that is
    /// impaired in more than 100 groups.
    pub impaired: Vec<u64>,
    /// The latest events, in the order in which they happened.
    pub events: Vec<EventReport>,
}

/// The voters of a group, from which [`Health`](crate::client::Health) computes how many failures it can take. All numbers are
/// the node ids of servers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QuorumReport {
    /// The name of the group, or of the first one with these voters. Empty for the main group.
    pub group: String,
    /// The servers whose replicas vote.
    pub voters: Vec<u64>,
    /// During a change of the membership, the earlier voters, which need a majority too. Otherwise empty.
    pub outgoing: Vec<u64>,
    /// The servers whose replicas do not do their part, as far as the reporting server knows.
    pub impaired: Vec<u64>,
}

/// The number of replicas on a server, without that of the main group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupsReport {
    /// All replicas on the server.
    pub replicas: u64,
    /// Replicas that lead their group.
    pub led: u64,
    /// Replicas that are quiesced, because their group is idle.
    pub quiesced: u64,
    /// Replicas that have stopped because of an error, and need an operator.
    pub stopped: u64,
    /// Replicas that no longer apply commands, because their states have failed.
    pub failed: u64,
    /// Groups of the cluster whose replicas are being moved, added or removed.
    pub unsettled: u64,
}

/// The disk that holds a server's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskReport {
    /// The size of the log's entries and of its snapshots.
    pub log_bytes: u64,
    /// The size of the log's files. They are created with their full size in advance, so even an empty log has one segment.
    pub allocated_bytes: u64,
    /// The free space on the disk, or `None` if its file system does not tell.
    pub free_bytes: Option<u64>,
    /// Whether the disk is full. A leader with a full disk refuses commands.
    pub is_full: bool,
}

/// An event on a server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct EventReport {
    /// The time of the event by the machine's clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// `start`, `election`, `follow` if the server has learned who leads, `membership`, `warning`, `error`, or `resolved` if
    /// the reason for a warning has ended.
    pub kind: String,
    /// The description of the event.
    pub text: String,
}

/// The status of a group's replica on one server, at one moment. [`Admin::group`](crate::client::Admin::group) returns it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReplicaReport {
    /// The node id of the server: 3 for `n3`.
    pub server: u64,
    /// The replica's role in the group, with the same values as [`ServerReport::role`].
    pub role: String,
    /// The latest term that it has seen.
    pub term: u64,
    /// Whether the replica is quiesced, because the group is idle.
    pub is_quiesced: bool,
    /// The active version of the group's state.
    pub state_version: u32,
    /// The latest version of the state that the server's program supports.
    pub known_state_version: u32,
    /// The last entry of its log.
    pub last: u64,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// All replicas of the group, as far as this one knows. The ids are those of their servers.
    pub members: Vec<MemberReport>,
    /// Why the replica no longer applies commands, if its state has failed.
    pub failure: Option<Failure>,
    /// What is wrong with the replica and its server now, the most severe first.
    pub conditions: Vec<Condition>,
}

/// A group as one server knows it. [`Server::groups`](crate::Server::groups) and [`Admin::groups`](crate::client::Admin::groups) return it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupOverview {
    /// The name of the group.
    pub name: String,
    /// The id of the group. If a group is removed and then created again with the same name, it gets a new id.
    pub id: GroupId,
    /// The addresses of the servers that have its voting replicas. While the group [is moving](Self::is_moving), these are the
    /// servers to which it moves.
    pub servers: Vec<String>,
    /// The addresses of the servers that have its replicas without a vote: read replicas, and servers that are joining.
    pub learners: Vec<String>,
    /// The address of the server that leads the group. `None` if the reporting server has no replica or knows no
    /// leader.
    pub leader: Option<String>,
    /// The number of log entries that the reporting server has applied in this group since its start. `None` if it has
    /// no replica.
    pub applied: Option<u64>,
    /// Whether a replica is being moved, added or removed.
    pub is_moving: bool,
}

/// The load of a server of the cluster. [`Server::loads`](crate::Server::loads) returns it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServerLoad {
    /// The node id of the server.
    pub id: NodeId,
    /// The address of the server.
    pub address: String,
    /// The number of replicas on the server.
    pub replicas: usize,
    /// The names of the groups that the server leads, with the number of log entries that it has applied in each of
    /// them since its start. To find out how busy a group is, compare two of these numbers. `None` if the server does
    /// not answer.
    pub leads: Option<BTreeMap<String, u64>>,
}

/// Encodes a report as JSON. This cannot fail, because reports contain only strings, numbers and lists.
pub(crate) fn to_json(report: &impl Serialize) -> Bytes {
    serde_json::to_vec(report).unwrap_or_default().into()
}

impl ServerReport {
    /// Returns the conditions because of which clients should not be sent to this server: the critical ones of the server, of
    /// its main group and of the metadata. The server is **ready** if there is none. [The guide](crate::guide::health#probes) says more.
    pub fn readiness_failures(&self) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().filter(|condition| {
            condition.severity == Severity::Critical && ["", METADATA_NAME].contains(&&*condition.group)
        })
    }

    /// Returns the conditions that only a restart may end: the server has stopped, or one of these two groups is stuck. The server is
    /// **live** if there is none.
    pub fn liveness_failures(&self) -> impl Iterator<Item = &Condition> {
        let names = [Kind::Stopped.name(), Kind::ReplicaStalled.name()];
        self.readiness_failures().filter(move |condition| names.contains(&condition.name.as_str()))
    }
}

impl ReplicaReport {
    /// Returns whether the replica leads the group, as far as it knows.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.role == "leader"
    }
}

/// Encodes a number as a string of 16 hexadecimal digits.
pub(crate) mod hexadecimal {
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it like this")]
    pub(crate) fn serialize<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:016x}"))
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_another_release_is_understood() {
        let mut report =
            ServerReport { cluster: u64::MAX, node: 3, leader: Some(1), ..ServerReport::default() };
        report.members.push(MemberReport { node: 3, ..MemberReport::default() });
        let json = String::from_utf8(to_json(&report).to_vec()).unwrap();
        assert!(json.contains("\"cluster\":\"ffffffffffffffff\""), "{json}");
        assert_eq!(serde_json::from_str::<ServerReport>(&json).unwrap(), report);

        let newer = json.replacen('{', "{\"news\":[1],", 1);
        assert_eq!(serde_json::from_str::<ServerReport>(&newer).unwrap(), report);
        let older = "{\"cluster\":\"ffffffffffffffff\",\"node\":3,\"leader\":1,\"members\":[{\"node\":3}]}";
        assert_eq!(serde_json::from_str::<ServerReport>(older).unwrap(), report);
    }
}
