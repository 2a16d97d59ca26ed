//! This server's part of the input for [`Health`], and its own view of the cluster's health.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Cluster, watchdog::Impaired};
use crate::{
    client::{Health, ServerStatus, report_in},
    consensus::NodeId,
    group::{GroupId, METADATA_NAME, server_of},
    health::Kind,
    protocol::{QuorumReport, Reason, Request},
    runtime::{NodeStatus, RefusalReason},
    task::{block_on, join_all},
    typed::CallError,
};

/// A server that is impaired in more groups than this is reported as impaired in all, so that a report stays small.
const IMPAIRED_GROUPS_MAX: usize = 100;

/// How long this server waits for the reports of the others. A scrape of the metrics waits for them.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

impl Cluster {
    /// Returns the voters of all groups, and the servers that are impaired in all of them.
    pub(super) fn quorums(
        &self,
        main: &NodeStatus,
        named: &[(GroupId, NodeStatus)],
        impaired: Impaired,
    ) -> (Vec<QuorumReport>, Vec<u64>) {
        let mut counts = BTreeMap::<u64, usize>::new();
        impaired.in_groups.values().flatten().for_each(|server| *counts.entry(*server).or_default() += 1);
        let mut everywhere: BTreeSet<_> = counts
            .into_iter()
            .filter_map(|(server, count)| (count > IMPAIRED_GROUPS_MAX).then_some(server))
            .collect();
        everywhere.extend(impaired.is_server_impaired.then_some(self.context.server.0));
        let (mut quorums, mut seen, mut in_groups) = (Vec::new(), BTreeSet::new(), impaired.in_groups);
        let mut add = |group: GroupId, name: &str, voters: &[NodeId], outgoing: &[NodeId]| {
            let servers =
                |nodes: &[NodeId]| nodes.iter().map(|node| server_of(*node).0).collect::<BTreeSet<_>>();
            let (voters, outgoing) = (servers(voters), servers(outgoing));
            let impaired: Vec<_> =
                in_groups.remove(&group).unwrap_or_default().difference(&everywhere).copied().collect();
            if !impaired.is_empty() || seen.insert((voters.clone(), outgoing.clone())) {
                let (voters, outgoing) = (Vec::from_iter(voters), Vec::from_iter(outgoing));
                quorums.push(QuorumReport { group: name.to_owned(), voters, outgoing, impaired });
            }
        };
        let voters = &main.core.membership.voters;
        add(GroupId::MAIN, "", voters.incoming.nodes(), voters.outgoing.nodes());
        let voters = self.metadata_replica.node.status().core.membership.voters;
        add(GroupId::METADATA, METADATA_NAME, voters.incoming.nodes(), voters.outgoing.nodes());
        for (group, placement) in self.context.metadata.read().groups.named() {
            let status = named
                .binary_search_by_key(&group, |(group, _)| *group)
                .ok()
                .map(|position| &named[position].1);
            // A replica without a leader may have missed changes of the membership.
            match status
                .filter(|status| status.core.leader.is_some())
                .map(|status| &status.core.membership.voters)
            {
                Some(voters) => add(group, &placement.name, voters.incoming.nodes(), voters.outgoing.nodes()),
                None => add(group, &placement.name, &placement.members, &[]),
            }
        }
        (quorums, Vec::from_iter(everywhere))
    }

    /// Returns the reports of all servers. Waits for half a second at most.
    pub(super) fn reports(&self) -> Vec<ServerStatus> {
        self.reports_within(REPORT_TIMEOUT)
    }

    pub(super) fn reports_within(&self, limit: Duration) -> Vec<ServerStatus> {
        block_on(self.ask_for_reports(self.servers(), limit))
    }

    pub(super) async fn ask_for_reports(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        limit: Duration,
    ) -> Vec<ServerStatus> {
        let ask = |node: NodeId| async move {
            let address = self.context.metadata.address_of(node).unwrap_or_default();
            let report = if node == self.context.server {
                Ok(self.report())
            } else {
                let response = self.pool.to_node(node, &address).call(&Request::Report, limit).await;
                response.map_err(|error| error.to_string()).and_then(report_in)
            };
            ServerStatus { node: Some(node.0), address, report }
        };
        let mut servers = join_all(nodes.into_iter().map(ask)).await;
        servers.sort_by_key(|server| server.node);
        servers
    }

    pub(super) fn health(&self) -> Health {
        Health::of(&self.reports())
    }

    /// Says why a group refuses requests. A replica that hangs cannot tell, so its refusal would blame the other servers.
    pub(super) fn explain(&self, group: GroupId, reason: Reason, servers: &[ServerStatus]) -> String {
        let name = self.name_of(group);
        let mut reports = servers.iter().filter_map(|server| server.report.as_ref().ok());
        let cause = reports.find_map(|report| {
            let mut conditions = report.conditions.iter();
            let stall = conditions.find(|it| {
                it.name == Kind::DiskStalled.name()
                    || (it.name == Kind::ReplicaStalled.name() && it.group == name)
            })?;
            Some(format!("n{} says: {}", report.node, stall.message))
        });
        let error = CallError::from(reason);
        cause
            .filter(|_| error.refusal_reason().is_some_and(RefusalReason::is_retryable))
            .unwrap_or_else(|| error.to_string())
    }
}
