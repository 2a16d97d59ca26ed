//! Reports on servers, for the command `quorate` and for other monitoring programs.
//!
//! Reports are sent as JSON. Servers and programs of different releases understand each other: they ignore unknown
//! fields, and missing fields get their default values.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{address_book::AddressBook, groups::Groups, operator::Operator};
use crate::{
    consensus::{NodeId, RoleKind},
    env::unix_millis,
    group::{GroupId, server_of},
    runtime::{Clock as _, MemberReport, NodeStatus, Totals},
    state_machine::KeyUsage,
};

/// The status of a server at one moment. [`Server::report`](super::Server::report) returns it for the local server, and
/// [`Admin::reports`](super::Admin::reports) for all servers of a cluster.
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
    /// The time of the machine's clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The time since the server was started, in milliseconds.
    pub uptime_ms: u64,
    /// Its role in the main group: `leader`, `follower`, `candidate` or `pre-candidate`; `stopped` if it has stopped.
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
    /// The members of the cluster, as far as the server knows.
    pub members: Vec<MemberReport>,
    /// The replicas of groups on this server, without the main group.
    pub groups: GroupsReport,
    /// The disk that holds the server's data.
    pub disk: DiskReport,
    /// Counters since the start of the server, for all its groups together.
    pub totals: Totals,
    /// The current problems, each with advice on what to do.
    pub problems: Vec<String>,
    /// The latest events, in the order in which they happened.
    pub events: Vec<EventReport>,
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
    /// Replicas that are asleep, because their group is idle.
    pub asleep: u64,
    /// Replicas that have stopped because of an error, and need an operator.
    pub stopped: u64,
    /// Groups of the cluster whose replicas are being moved, added or removed.
    pub unsettled: u64,
}

/// The disk that holds a server's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskReport {
    /// The size of the log's files and of its snapshots.
    pub log_bytes: u64,
    /// The free space on the disk.
    pub free_bytes: u64,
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
    /// `start`, `election`, `membership`, `warning`, `error`, or `resolved` if the reason for a warning has ended.
    pub kind: String,
    /// The description of the event.
    pub text: String,
}

/// The status of a group's replica on one server, at one moment. [`Admin::group`](super::Admin::group) returns it.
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
    /// Whether the replica is asleep, because the group is idle.
    pub is_quiesced: bool,
    /// The last entry of its log.
    pub last: u64,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// All replicas of the group, as far as this one knows. The ids are those of their servers.
    pub members: Vec<MemberReport>,
    /// The current problems, each with advice on what to do.
    pub problems: Vec<String>,
}

/// Encodes a report as JSON. This cannot fail, because reports contain only strings, numbers and lists.
pub(super) fn to_json(report: &impl Serialize) -> Bytes {
    serde_json::to_vec(report).unwrap_or_default().into()
}

/// Returns the role of a node, or `stopped`.
fn role_of(status: &NodeStatus) -> String {
    if status.stopped.is_some() { "stopped".to_owned() } else { status.core.role.to_string() }
}

impl ReplicaReport {
    pub(super) fn new(mut status: NodeStatus, book: &AddressBook) -> Self {
        // Operators know the ids of servers, not those of replicas.
        status.silent_members.iter_mut().for_each(|member| *member = server_of(*member));
        let mut members = status.members();
        for member in &mut members {
            member.node = server_of(NodeId(member.node)).0;
            member.address = book.address_of(NodeId(member.node)).unwrap_or_default();
        }
        let core = &status.core;
        Self {
            server: server_of(core.id).0,
            role: role_of(&status),
            term: core.hard_state.term.0,
            is_quiesced: status.is_quiesced,
            last: core.last_index.0,
            committed: core.hard_state.commit.0,
            applied: core.applied.0,
            members,
            problems: status.problems(),
        }
    }

    /// Returns whether the replica leads the group, as far as it knows.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.role == "leader"
    }
}

impl Operator {
    /// Returns the current report, without waiting.
    pub(super) fn report(&self, groups: &Groups) -> ServerReport {
        let (status, ground) = (self.main.status(), &groups.ground);
        let (core, node) = (&status.core, status.core.id);
        let uptime = ground.started.now().as_millis();
        let mut totals = self.main.totals();
        for peer in ground.transport.iter().flat_map(|transport| transport.statistics().peers()) {
            totals.bytes_sent += peer.bytes_sent;
            totals.bytes_received += peer.bytes_received;
        }
        ServerReport {
            cluster: self.founders.cluster(),
            node: node.0,
            address: self.book.address_of(node).unwrap_or_default(),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            state_version: self.book.versions.in_force(GroupId::MAIN),
            clock_ms: unix_millis(),
            uptime_ms: u64::try_from(uptime).unwrap_or(u64::MAX),
            role: role_of(&status),
            term: core.hard_state.term.0,
            leader: core.leader.map(|leader| leader.0),
            last: core.last_index.0,
            durable: core.durable.0,
            committed: core.hard_state.commit.0,
            applied: core.applied.0,
            members: status.members(),
            groups: groups.report(),
            disk: DiskReport { is_full: status.is_storage_full, ..*ground.disk.lock() },
            totals,
            problems: status.problems().into_iter().chain(groups.key_problem()).collect(),
            events: ground.events.list(),
        }
    }
}

impl Groups {
    /// Describes the first group on this server whose budget of keys is nearly exhausted.
    fn key_problem(&self) -> Option<String> {
        let is_high = |status: &NodeStatus| status.key_usage.is_some_and(KeyUsage::is_high);
        let (group, _) = self.statuses().into_iter().find(|(_, status)| is_high(status))?;
        let name = self.ground.book.groups.read().group(group)?.name.clone();
        Some(format!(
            "`call_once` uses most of the keys of the group {name}: raise the budget with `quorate key-budget --group`"
        ))
    }

    fn report(&self) -> GroupsReport {
        let mut report = GroupsReport::default();
        for (_, status) in self.statuses() {
            report.replicas += 1;
            report.led += u64::from(status.stopped.is_none() && status.core.role == RoleKind::Leader);
            report.asleep += u64::from(status.is_quiesced);
            report.stopped += u64::from(status.stopped.is_some());
        }
        report.unsettled = self.ground.book.groups.read().unsettled().count() as u64;
        report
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
