//! Reports on this server, its replicas, and the groups of the cluster.

use std::collections::BTreeMap;

use super::{Cluster, RESPONSE_TIMEOUT};
use crate::{
    consensus::{NodeId, StateRole},
    env,
    group::{GroupId, describe_group, server_of},
    metadata::{MemberState, Placement},
    protocol::{
        DiskReport, GroupOverview, GroupsReport, ReplicaReport, Request, Response, ServerLoad, ServerReport,
    },
    replica::Replica,
    runtime::{MemberReport, NodeStatus},
    task::{block_on, join_all},
};

/// A report describes at most this many named groups that have failed.
const FAILURES_MAX: usize = 20;

/// The groups that a server leads, each with the number of entries that it has applied since its start.
type LedGroups = Vec<(GroupId, u64)>;

impl Cluster {
    /// Returns the name by which reports know a group. It is empty for the main group.
    pub(super) fn name_of(&self, group: GroupId) -> String {
        self.context.metadata.read().name_of(group)
    }

    /// Names a group for an operator.
    pub(super) fn describe(&self, group: GroupId) -> String {
        describe_group(&self.name_of(group))
    }

    /// Returns the report on this server, without waiting.
    pub(crate) fn report(&self) -> ServerReport {
        let impaired = self.check_progress();
        let (status, context, named) = (self.status(), &self.context, self.named_statuses());
        let main = self.main_replica();
        let connected = context.transport.iter().flat_map(|transport| transport.connected_peers());
        let (totals, connected) = (main.node.totals(), connected.map(|peer| peer.0).collect());
        let failed = named.iter().filter_map(|(_, status)| status.failure.as_deref()).take(FAILURES_MAX);
        let (core, (quorums, impaired)) = (&status.core, self.quorums(&status, &named, impaired));
        ServerReport {
            cluster: context.initial_members.cluster(),
            node: core.id.0,
            address: context.metadata.address_of(core.id).unwrap_or_default(),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            state_version: main.state_version(),
            known_state_version: main.known_version(),
            clock_ms: env::unix_millis(),
            uptime_ms: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            role: role_of(&status),
            term: core.hard_state.term.0,
            leader: core.leader.map(|leader| leader.0),
            last: core.last_index.0,
            durable: core.durable.0,
            committed: core.hard_state.commit.0,
            applied: status.applied(),
            members: status.members().into_iter().chain(self.not_yet_members(&status)).collect(),
            learners: self.joined_learners(),
            groups: self.groups_report(&named),
            disk: DiskReport { is_full: status.is_storage_full, ..self.disk.lock().report },
            totals,
            differences: self.differences(),
            replicas_without_digest: context.digests.without_digest(),
            failures: status.failure.as_deref().into_iter().chain(failed).cloned().collect(),
            conditions: context.conditions.list(),
            connected,
            quorums,
            impaired,
            events: self.events.list(),
        }
    }

    fn joined_learners(&self) -> Vec<u64> {
        let members = &self.context.metadata.read().members;
        let has_joined = |state| matches!(state, MemberState::Settled | MemberState::Changing);
        members.matching(|member| member.is_learner && has_joined(member.state)).map(|node| node.0).collect()
    }

    /// Returns the servers that are joining, and are not even learners yet.
    fn not_yet_members(&self, status: &NodeStatus) -> Vec<MemberReport> {
        let is_current = self.context.metadata.is_current();
        let members = &self.context.metadata.read().members;
        let joining = members.iter().filter(|(node, member)| {
            is_current && member.state == MemberState::Joining && !status.core.membership.contains(*node)
        });
        let reports = joining.map(|(node, member)| {
            let (address, role, state) = (member.address.clone(), "learner".to_owned(), "joining".to_owned());
            MemberReport { node: node.0, address, role, state, ..MemberReport::default() }
        });
        reports.collect()
    }

    fn groups_report(&self, named: &[(GroupId, NodeStatus)]) -> GroupsReport {
        let mut report = GroupsReport::default();
        for (_, status) in named {
            report.replicas += 1;
            report.led += u64::from(status.stopped.is_none() && status.core.role == StateRole::Leader);
            report.quiesced += u64::from(status.is_quiesced);
            report.failed += u64::from(status.failure.is_some());
            report.stopped += u64::from(status.stopped.is_some());
        }
        report.unsettled = self.context.metadata.read().groups.unsettled().count() as u64;
        report
    }

    pub(crate) fn replica_report(&self, replica: &Replica) -> ReplicaReport {
        let status = replica.node.status();
        let mut members = status.members();
        // Operators know the ids of servers, not those of replicas.
        for member in &mut members {
            member.node = server_of(NodeId(member.node)).0;
            member.address = self.context.metadata.address_of(NodeId(member.node)).unwrap_or_default();
        }
        let core = &status.core;
        ReplicaReport {
            server: server_of(core.id).0,
            role: role_of(&status),
            term: core.hard_state.term.0,
            is_quiesced: status.is_quiesced,
            state_version: replica.state_version(),
            known_state_version: replica.known_version(),
            last: core.last_index.0,
            committed: core.hard_state.commit.0,
            applied: status.applied(),
            members,
            failure: status.failure.as_deref().cloned(),
            conditions: status.conditions(),
        }
    }

    /// Returns at most `max` named groups with greater ids than `after`.
    pub(crate) fn overview(&self, after: GroupId, max: usize) -> Vec<GroupOverview> {
        let addresses = self.context.metadata.addresses();
        let address = |node| addresses.get(&server_of(node)).cloned();
        let overview = |(group, placement): (GroupId, &Placement)| {
            let status = self.replica(group).map(|replica| replica.node.status());
            GroupOverview {
                name: placement.name.clone(),
                id: group,
                servers: placement.members.iter().copied().filter_map(address).collect(),
                learners: placement.learners.iter().copied().filter_map(address).collect(),
                leader: status.as_ref().and_then(|status| status.core.leader).and_then(address),
                applied: status.map(|status| status.counters.entries_applied),
                is_moving: !placement.is_settled,
            }
        };
        let groups = &self.context.metadata.read().groups;
        groups.named().filter(|(group, _)| *group > after).take(max).map(overview).collect()
    }

    /// Returns the named groups that this server leads.
    pub(crate) fn led_groups(&self) -> LedGroups {
        let led =
            self.named_statuses().into_iter().filter(|(_, status)| status.core.role == StateRole::Leader);
        led.map(|(group, status)| (group, status.counters.entries_applied)).collect()
    }

    /// Returns the groups that each server leads, or `None` for a server that does not respond.
    pub(super) async fn ask_who_leads(&self) -> BTreeMap<NodeId, Option<LedGroups>> {
        let ask = |server| async move {
            if server == self.context.server {
                return (server, Some(self.led_groups()));
            }
            match self.call(server, &Request::LedGroups, RESPONSE_TIMEOUT).await {
                Some(Response::LedGroups(led)) => (server, Some(led)),
                _ => (server, None),
            }
        };
        join_all(self.context.metadata.addresses().into_keys().map(ask)).await.into_iter().collect()
    }

    pub(crate) fn loads(&self) -> Vec<ServerLoad> {
        let (leaders, addresses) = (block_on(self.ask_who_leads()), self.context.metadata.addresses());
        let groups = &self.context.metadata.read().groups;
        let name = |(group, applied)| Some((groups.group(group)?.name.clone(), applied));
        let load = |(id, led): (NodeId, Option<LedGroups>)| ServerLoad {
            id,
            address: addresses.get(&id).cloned().unwrap_or_default(),
            replicas: groups.named().filter(|(_, placement)| placement.replica_on(id).is_some()).count(),
            leads: led.map(|led| led.into_iter().filter_map(name).collect()),
        };
        leaders.into_iter().map(load).collect()
    }
}

/// Returns the role of a node, or `learner`, or `stopped`.
fn role_of(status: &NodeStatus) -> String {
    let core = &status.core;
    if status.stopped.is_some() {
        "stopped".to_owned()
    } else if core.role == StateRole::Follower && !core.membership.voters.contains(core.id) {
        "learner".to_owned()
    } else {
        core.role.to_string()
    }
}
