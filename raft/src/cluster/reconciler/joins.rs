//! Decides when the join of a server ends. Only the leader of the main group does this.
//!
//! A new server is a learner in all its groups, until it has caught up in each of them (thesis §4.2.1) and is healthy. So
//! nothing depends on it during that time, however long it is. If it stops answering meanwhile, its join is cancelled.
//!
//! The join of a voter ends when it gets its vote. That of a read replica ends here, when it says that it has caught up.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use slog::{Logger, warn};

use super::periodic::Periodic;
use crate::{
    client::Reports,
    cluster::{Cluster, PROBE_TIMEOUT},
    consensus::NodeId,
    env::Instant,
    group::GroupId,
    metadata::{ClusterMetadata, Member, MemberChange, MemberState, SystemCommand},
    protocol::{Request, Response},
    task::any,
};

/// The pause between two checks of the servers that are joining.
const PAUSE: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns why this server may not complete its join or its promotion yet.
    pub(crate) fn join_obstacle(&self) -> Option<String> {
        let (server, metadata) = (self.context.server, &self.context.metadata);
        if !metadata.is_current() {
            return Some(format!("{server} is receiving the state of the main group"));
        }
        let report = self.report();
        let reports = Reports::new([&report]);
        let why_unhealthy =
            |group: &str| reports.impairment(server.0, group).map(|it| format!("{server} {it}"));
        if let Some(reason) = why_unhealthy("") {
            return Some(reason);
        }
        let (learners, replaces_voter): (Vec<_>, _) = {
            let ClusterMetadata { members, groups, .. } = &*metadata.read();
            let learners = groups.groups().filter(|(_, placement)| placement.has_learner_on(server.0));
            let old = members.get(server).and_then(|member| members.get(NodeId(member.replaces?)));
            (learners.map(|(group, _)| group).collect(), old.is_some_and(Member::is_voter))
        };
        learners.into_iter().find_map(|group| match self.running_replica(group) {
            // It has the log up to the entry that has added it. The end of a replacement removes the old server, so a failed
            // replica would take the place of one that may be healthy.
            Some(replica) if replica.node.status().core.membership.contains(replica.id()) => {
                replaces_voter.then(|| why_unhealthy(&self.name_of(group)))?
            }
            Some(_) => Some(format!("{server} is receiving the state of {}, which must have a leader", self.describe(group))),
            None => Some(format!(
                "{server} does not run {}: its program must start that group, and support the version of its state. If no \
                program uses the group any more, remove it",
                self.describe(group)
            )),
        })
    }

    /// Asks a joining server for its [obstacle](Self::join_obstacle).
    pub(in crate::cluster) async fn join_obstacle_of(&self, server: NodeId) -> Option<String> {
        match self.call(server, &Request::JoinProgress, PROBE_TIMEOUT).await {
            Some(Response::Done) => None,
            Some(Response::InProgress(obstacle)) => Some(obstacle),
            _ => Some(format!(
                "{server} does not answer: check that it is running. To give up, remove it, or demote it if it is being promoted"
            )),
        }
    }

    /// Completes the joins of the learners that have caught up. Returns those of the `joining` servers that are running.
    async fn check_joins(&self, joining: Vec<NodeId>) -> BTreeSet<NodeId> {
        let check = |node: NodeId| async move {
            let member = self.context.metadata.read().members.get(node).cloned();
            if let Some(member) = member.filter(|member| member.is_learner)
                && self.join_obstacle_of(node).await.is_none()
            {
                // If this command is lost, it is repeated after the next check.
                let settle = MemberChange::Settle { node: node.0, generation: member.generation };
                drop(self.main.node.propose(SystemCommand::Members(settle).encode_plain()));
            }
            self.is_running(GroupId::MAIN, node).await.then_some(node)
        };
        let mut running = BTreeSet::new();
        any(joining.into_iter().map(check), |node| {
            running.extend(node);
            false
        })
        .await;
        running
    }
}

/// Watches the servers that are joining.
pub(super) struct Joins {
    cluster: Arc<Cluster>,
    timeout: Duration,
    /// When each of them last responded to this leader, or was first seen.
    last_seen: BTreeMap<NodeId, Instant>,
    /// Returns those that are running.
    probe: Periodic<BTreeSet<NodeId>>,
    logger: Logger,
}

impl Joins {
    pub(super) fn new(cluster: &Arc<Cluster>, timeout: Duration, logger: Logger) -> Self {
        let probe = Periodic::new((PAUSE, PAUSE), cluster.context.seed);
        Self { cluster: Arc::clone(cluster), timeout, last_seen: BTreeMap::new(), probe, logger }
    }

    pub(super) fn reconcile(&mut self) {
        let joining: Vec<_> =
            self.cluster.context.metadata.read().members.in_state(MemberState::Joining).collect();
        let leads = !joining.is_empty() && self.cluster.main.leads();
        self.last_seen.retain(|node, _| leads && joining.contains(node));
        if leads && self.probe.is_due() {
            for node in &joining {
                self.last_seen.entry(*node).or_insert_with(Instant::now);
            }
            let cluster = Arc::clone(&self.cluster);
            self.probe.start(async move { cluster.check_joins(joining).await });
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        let Poll::Ready(running) = self.probe.poll(context) else { return };
        for (node, last_seen) in &mut self.last_seen {
            if running.contains(node) {
                *last_seen = Instant::now();
            } else if last_seen.elapsed() >= self.timeout {
                warn!(
                    self.logger,
                    "cancelling the join of {node}, which has not answered for {:.0?}: start it again with an empty \
                    directory",
                    self.timeout
                );
                // If this command is lost, it is repeated after the next probe.
                let cancel = SystemCommand::Members(MemberChange::CancelJoin(node.0));
                drop(self.cluster.main.node.propose(cancel.encode_plain()));
            }
        }
    }
}
