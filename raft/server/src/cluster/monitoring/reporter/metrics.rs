//! A server's group metrics. They are aggregated over all groups, because per-group series for ten thousand
//! groups would make the metrics page too large.

use std::sync::{Arc, Weak};

use super::Reporter;
use crate::{
    cluster::upgrade::collect_versions,
    consensus::StateRole,
    metrics::{Encoder, MetricSource, Metrics},
    node::internals::HandleExt as _,
};

/// Metric source for a server. It reports nothing once the server has stopped.
struct ClusterMetrics(Weak<Reporter>);

impl MetricSource for ClusterMetrics {
    fn collect(&self, out: &mut Encoder<'_>) {
        if let Some(reporter) = self.0.upgrade() {
            reporter.collect(out);
        }
    }
}

impl Reporter {
    /// Returns a new metric set that includes the group metrics. It does not keep the server alive.
    pub(crate) fn new_metrics(self: &Arc<Self>) -> Metrics {
        Metrics::new(self.metadata.server.node_id(), ClusterMetrics(Arc::downgrade(self)))
    }

    fn collect(&self, out: &mut Encoder<'_>) {
        self.main_status().collect(out);
        let main = self.replicas.main();
        main.session_usage().collect(out);
        main.node.collect_host(out);
        let mut leading = 0;
        let mut following = 0;
        let mut stopped = 0;
        for replica in self.replicas.all().iter().filter(|replica| replica.group.is_named()) {
            let status = replica.node.status();
            if status.stopped.is_some() {
                stopped += 1;
            } else if status.core.role == StateRole::Leader {
                leading += 1;
            } else {
                following += 1;
            }
        }
        let help =
            "Replicas of named groups on this server, by state; stopped replicas need operator attention";
        let states = [("leading", leading), ("following", following), ("stopped", stopped)];
        out.gauges("quorate_group_replicas", help, "state", states);
        let help = "Log entries applied by the group replicas on this server";
        out.counter("quorate_group_entries_applied", help, main.node.group_entries_applied());
        let help = "Replicas on this server, including the main group's, that are halted because their state \
             machine failed";
        out.gauge("quorate_groups_failed", help, self.failures.halted().len() as u64);
        let converging = self.metadata.snapshot().groups.converging().count();
        let help = "Groups in the cluster whose replicas are being moved, added or removed";
        out.gauge("quorate_groups_converging", help, converging as u64);
        collect_versions(&self.versions, &self.replicas, out);
        self.verifier.collect_comparisons(out);
        let disk = self.watchdog.disk_usage();
        let help = "Free space on the server's data disk, updated every few seconds";
        if let Some(free) = disk.free_bytes {
            out.gauge("quorate_disk_free_bytes", help, free);
        }
        let help = "Size of the log files, including snapshots";
        out.gauge("quorate_disk_log_bytes", help, disk.allocated_bytes);
        // Omit these gauges without a current status, because zero would trigger a false alert.
        let Some(observed) = self.observed().filter(|observed| !observed.is_outdated()) else { return };
        let tolerance = observed.status.health.fault_tolerance;
        let help = "1 if every group has a majority of healthy voters, as last observed by this server";
        out.gauge("quorate_available", help, u64::from(tolerance.is_some()));
        let help = "Additional server failures that the most vulnerable group can tolerate, as last observed by \
             this server";
        out.gauge("quorate_fault_tolerance", help, tolerance.unwrap_or(0) as u64);
    }
}
