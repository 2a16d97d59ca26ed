//! Helps the replicas on this server that have [halted](crate::replica::failure). A replica is restarted when it may pass its
//! command, and a leader hands its leadership to a replica that has got further.

use std::sync::Arc;

use crate::{
    cluster::{Cluster, PROBE_TIMEOUT, RESPONSE_TIMEOUT},
    consensus::NodeId,
    data_dir::Method,
    metadata::{GroupChange, MetadataCommand},
    protocol::{GroupRequest, ReplicaReport, Response},
    replica::Replica,
    runtime::Failure,
    task::{any, timeout},
};

/// Restarts the replicas that are halted at a command that was skipped, or that they have promised to await.
pub(super) fn restart_released(cluster: &Cluster) {
    let failures = &cluster.context.failures;
    for (group, failure) in failures.halted() {
        cluster.context.learn_skips(group);
        let is_released = match failures.skips.is_skipped(group, failure.index) {
            Some(true) => failure.method == Method::Apply.name(),
            Some(false) => failure.cause == Failure::PROMISE,
            None => false,
        };
        if is_released {
            cluster.restart_replica(group, || {});
        }
    }
}

/// Ends the rounds that halted replicas wait for, and transfers their leadership. What fails is repeated by the next call.
pub(super) async fn help_halted(cluster: Arc<Cluster>) {
    for (group, failure) in cluster.context.failures.halted() {
        let promised = cluster.context.failures.skips.of(group).promises.remove(&failure.index);
        if let Some(round) = promised.filter(|_| failure.cause == Failure::PROMISE) {
            let command = MetadataCommand::Groups(GroupChange::EndSkipRound { group, round });
            drop(cluster.metadata_replica.submit(command.encode()));
        }
        let Some(replica) = cluster.running_replica(group).filter(|replica| replica.leads()) else {
            continue;
        };
        let (mut further, voters) =
            (reports(&cluster, &replica).await, replica.node.status().core.membership.voters);
        further.retain(|(node, report)| report.applied >= failure.index && voters.contains(*node));
        if let Some((node, _)) = further.iter().max_by_key(|(_, report)| report.applied) {
            timeout(RESPONSE_TIMEOUT, replica.node.transfer_leader(*node)).await;
        }
    }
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
