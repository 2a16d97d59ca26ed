//! Decides when the join of a server ends. Only the leader of the metadata does this.
//!
//! A new server is a learner in all its groups, until it has the metadata and is healthy. So nothing depends on it during that
//! time. If it stops answering meanwhile, its join is cancelled. After the join, each group gives its replica a vote when that has
//! caught up (thesis §4.2.1), so one group that cannot do so delays no other.
//!
//! The join of a voter ends when it gets its vote on the metadata. That of a read replica ends here.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use slog::warn;

use super::{Reconciler, pause, tick};
use crate::{
    admin::{Unhealthy, VoterHealth},
    cluster::{ClusterAgent, PROBE_TIMEOUT},
    consensus::NodeId,
    env::Instant,
    group::{GroupId, METADATA_NAME},
    metadata::{ClusterMetadata, MemberChange, MemberState, MetadataCommand},
    protocol::AdminRequest,
    task::join_all,
};

/// The pause between two checks of the servers that are joining.
const PAUSE: Duration = Duration::from_secs(1);

impl ClusterAgent {
    /// Returns why a server may not complete its join or its promotion yet.
    ///
    /// Two kinds of servers also wait for all groups that have not failed. The end of a replacement removes the old server. And the
    /// second voter cannot be removed again if it is lost, so it must not be lost with a part of the groups.
    pub(in crate::cluster) async fn join_blocker(&self, server: NodeId) -> Option<String> {
        let (other, groups): (_, Vec<_>) = {
            let ClusterMetadata { members, groups, .. } = &*self.context.metadata.read();
            let (member, voters) = (members.get(server)?, members.voters());
            let only = voters.first().copied().filter(|_| voters.len() == 1 && !member.is_learner);
            let other = member.replaces.filter(|old| voters.contains(old)).or(only);
            let here = groups
                .groups()
                .filter(|(_, placement)| other.is_some() && placement.has_learner_on(server.0));
            (other, here.map(|(_, placement)| placement.name.clone()).collect())
        };
        let ask = async |id| Some((id, self.ask(id, AdminRequest::ServerStatus, PROBE_TIMEOUT).await?));
        let servers = join_all(other.map(NodeId).into_iter().chain([server]).map(ask))
            .await
            .into_iter()
            .flatten()
            .collect();
        let health = VoterHealth::new(&servers);
        let has_failed = |group: &str| {
            other.and_then(|other| health.problem(NodeId(other), group)).is_some_and(Unhealthy::is_fault)
        };
        let mut awaited =
            [METADATA_NAME].into_iter().chain(groups.iter().map(String::as_str).filter(|it| !has_failed(it)));
        Some(match awaited.find_map(|group| health.problem(server, group))? {
            Unhealthy::NoAnswer => format!(
                "{server} does not answer: check that it is running. To give up, remove it, or demote it if it is being promoted"
            ),
            problem => format!("{server} {problem}"),
        })
    }

    /// Completes the joins of the learners that have caught up. Returns those of the `joining` servers that are running.
    async fn check_joins(&self, joining: Vec<NodeId>) -> BTreeSet<NodeId> {
        let check = |node: NodeId| async move {
            let member = self.context.metadata.read().members.get(node).cloned();
            if let Some(member) = member.filter(|member| member.is_learner)
                && self.join_blocker(node).await.is_none()
            {
                // If this command is lost, it is repeated after the next check.
                let command = MemberChange::MarkConverged { node: node.0, generation: member.generation };
                drop(self.metadata_replica.submit(MetadataCommand::Members(command).encode()));
            }
            self.is_running(GroupId::METADATA, node).await.then_some(node)
        };
        join_all(joining.into_iter().map(check)).await.into_iter().flatten().collect()
    }
}

impl Reconciler {
    /// Completes the joins of learners, and cancels those of servers that have not answered for `timeout`.
    pub(super) async fn watch_joins(&self, timeout: Duration) {
        // When each server last responded to this leader, or was first seen.
        let (cluster, mut last_seen) = (&self.cluster, BTreeMap::new());
        loop {
            let mut joining: Vec<_> =
                cluster.context.metadata.read().members.in_state(MemberState::Joining).collect();
            joining.retain(|_| cluster.metadata_replica.leads());
            last_seen.retain(|node, _| joining.contains(node));
            let (begin, running) = (Instant::now(), cluster.check_joins(joining.clone()).await);
            last_seen.extend(running.into_iter().map(|node| (node, Instant::now())));
            for node in
                joining.iter().filter(|node| last_seen.entry(**node).or_insert(begin).elapsed() >= timeout)
            {
                warn!(
                    self.conditions.logger(),
                    "cancelling the join of {node}, which has not answered for {timeout:.0?}: start it again with an empty \
                     directory"
                );
                // If this command is lost, it is repeated after the next check.
                let cancel = MetadataCommand::Members(MemberChange::CancelJoin(node.0));
                drop(cluster.metadata_replica.submit(cancel.encode()));
            }
            if joining.is_empty() { tick().await } else { pause(PAUSE).await }
        }
    }
}
