//! Helps the replicas on this server that have [halted](crate::replica::failure). A leader hands its leadership to a replica
//! that has got further, and a replica whose state has diverged is rebuilt from one that works.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::periodic::Periodic;
use crate::{
    client::{Operation, OperationError, spawn_operation},
    cluster::{Cluster, PROBE_TIMEOUT, RESPONSE_TIMEOUT},
    consensus::NodeId,
    group::{GroupId, server_of},
    health::{Kind, raise},
    protocol::{GroupRequest, ReplicaReport, Response},
    replica::Replica,
    runtime::Failure,
    task::{any, timeout},
};

/// The shortest and the longest pause before the other replicas are asked again how far they have got.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// A replica that must be rebuilt, and the server from which it can be.
type Rebuild = (GroupId, NodeId);

pub(super) struct HaltedReplicas {
    cluster: Arc<Cluster>,
    survey: Periodic<Vec<Rebuild>>,
    /// One replica is rebuilt at a time.
    rebuild: Option<Operation>,
    /// The number of rebuilds so far. They take turns, so that one that always fails does not block the others.
    rebuilds: usize,
}

impl HaltedReplicas {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        let survey = Periodic::new(PAUSE, cluster.context.seed);
        Self { cluster: Arc::clone(cluster), survey, rebuild: None, rebuilds: 0 }
    }

    pub(super) fn reconcile(&mut self) {
        match self.rebuild.as_mut().map(|rebuild| rebuild.wait(Duration::ZERO)) {
            Some(Err(OperationError::InProgress(_))) | None => {}
            Some(end) => {
                self.rebuild = None;
                if let Err(error) = end {
                    raise!(
                        self.cluster.context.conditions,
                        Kind::RebuildFailed,
                        "cannot rebuild a replica that has applied a skipped command, and will try again: {error}"
                    );
                }
            }
        }
        let halted = self.cluster.context.failures.halted();
        if halted.is_empty() {
            self.survey.reset();
        } else if self.survey.is_due() {
            self.survey.start(survey(Arc::clone(&self.cluster), halted));
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        let Poll::Ready(due) = self.survey.poll(context) else { return };
        if self.rebuild.is_none()
            && let Some((group, from)) = due.get(self.rebuilds % due.len().max(1)).copied()
            && self.cluster.context.failures.failed_at(group).is_some()
        {
            let cluster = Arc::clone(&self.cluster);
            self.rebuild =
                Some(spawn_operation(move |obstacle| cluster.rebuild_replica(group, from, obstacle)));
            self.rebuilds += 1;
        }
    }
}

/// Transfers the leadership of halted replicas, and returns the rebuilds that are possible.
async fn survey(cluster: Arc<Cluster>, halted: Vec<GroupId>) -> Vec<Rebuild> {
    let mut rebuilds = Vec::new();
    for replica in halted.into_iter().filter_map(|group| cluster.running_replica(group)) {
        let status = replica.node.status();
        let Some(failure) = status.failure else { continue };
        let has_diverged = failure.cause == Failure::DIVERGED;
        if !has_diverged && !replica.leads() {
            continue;
        }
        let mut further = reports(&cluster, &replica).await;
        further.retain(|(_, report)| report.applied >= failure.index);
        further.sort_by_key(|(_, report)| std::cmp::Reverse(report.applied));
        let successor = further.iter().find(|(node, _)| status.core.membership.voters.contains(*node));
        if let Some((node, _)) = successor.filter(|_| replica.leads()) {
            // If this fails, the next survey repeats it.
            timeout(RESPONSE_TIMEOUT, replica.node.transfer_leader(*node)).await;
        }
        let sources = further.iter().filter(|(_, report)| has_diverged && report.failure.is_none());
        rebuilds.extend(sources.map(|(node, _)| (replica.group, server_of(*node))));
    }
    rebuilds
}

/// Returns the reports of the other replicas of the group that answer.
async fn reports(cluster: &Cluster, replica: &Replica) -> Vec<(NodeId, ReplicaReport)> {
    let (request, mut reports) = (&GroupRequest::Report.to(replica.group), Vec::new());
    let members: Vec<_> = replica.node.status().core.membership.members().collect();
    let ask = |node| async move { (node, cluster.call(node, request, PROBE_TIMEOUT).await) };
    any(members.into_iter().filter(|node| *node != replica.id()).map(ask), |(node, response)| {
        if let Some(Response::Report(json)) = response {
            let report = serde_json::from_slice(&json).ok();
            let running = report.filter(|report: &ReplicaReport| report.role != "stopped");
            reports.extend(running.map(|report| (node, report)));
        }
        false
    })
    .await;
    reports
}
