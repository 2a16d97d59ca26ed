//! The metrics of a server's groups. There is only one number for all groups together, because ten thousand groups
//! would make the page too large.

use std::sync::Weak;

use super::Cluster;
use crate::{
    consensus::StateRole,
    group::GroupId,
    metrics::{MetricSource, Page},
};

/// The metrics of a server, unless it has stopped.
pub(super) struct ClusterMetrics(pub(super) Weak<Cluster>);

impl MetricSource for ClusterMetrics {
    fn describe(&self, page: &mut Page<'_>) {
        let Some(cluster) = self.0.upgrade() else { return };
        cluster.main_status().describe(page);
        cluster.metadata_replica.node.describe_host(page);
        let (mut leading, mut following, mut stopped, mut applied) = (0, 0, 0, 0);
        for replica in cluster.replicas().iter().filter(|replica| replica.group > GroupId::MAIN) {
            let status = replica.node.status();
            applied += status.counters.entries_applied;
            *match (&status.stopped, status.core.role) {
                (Some(_), _) => &mut stopped,
                (None, StateRole::Leader) => &mut leading,
                (None, _) => &mut following,
            } += 1;
        }
        let help = "Replicas of groups on this server, by what they do; those that have stopped by themselves need an operator";
        let states = [("leading", leading), ("following", following), ("stopped", stopped)];
        page.gauges("quorate_group_replicas", help, "state", states);
        let help = "Log entries that the replicas of groups on this server have applied";
        page.counter("quorate_group_entries_applied", help, applied);
        let failures = &cluster.context.failures;
        let help = "Replicas on this server, including that of the main group, that no longer apply commands because their states have failed";
        page.gauge("quorate_groups_failed", help, failures.halted().len() as u64);
        let unsettled = cluster.context.metadata.read().groups.unsettled().count();
        let help = "Groups of the cluster whose replicas are being moved, added or removed";
        page.gauge("quorate_groups_unsettled", help, unsettled as u64);
        cluster.describe_comparisons(page);
        let disk = cluster.disk.lock().room;
        let help = "Free space on the disk with the server's data, updated every few seconds";
        disk.free_bytes.iter().for_each(|free| page.gauge("quorate_disk_free_bytes", help, *free));
        let help = "The size of the log's files, with its snapshots";
        page.gauge("quorate_disk_log_bytes", help, disk.allocated_bytes);
        // Zero would raise a false alarm before the first status.
        let Some(tolerance) = cluster.observed().map(|(_, status)| status.health.fault_tolerance) else {
            return;
        };
        let help = "1 if every group has a majority of healthy voters, by the statuses that this server has last got";
        page.gauge("quorate_available", help, u64::from(tolerance.is_some()));
        let help = "How many more servers may fail, for the worst group, by the statuses that this server has last got";
        page.gauge("quorate_fault_tolerance", help, tolerance.unwrap_or(0) as u64);
    }
}
