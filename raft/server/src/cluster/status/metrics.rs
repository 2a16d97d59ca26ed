//! The metrics of a server's groups. There is only one number for all groups together, because ten thousand
//! groups would make the page too large.

use std::sync::{Arc, Weak};

use super::Reporter;
use crate::{
    consensus::StateRole,
    metrics::{Encoder, MetricSource, Metrics},
    node::internals::HandleExt as _,
};

/// The metrics of a server, unless it has stopped.
struct ClusterMetrics(Weak<Reporter>);

impl MetricSource for ClusterMetrics {
    fn collect(&self, out: &mut Encoder<'_>) {
        if let Some(reporter) = self.0.upgrade() {
            reporter.collect(out);
        }
    }
}

impl Reporter {
    /// Returns new metrics with those of the groups, which do not keep the server alive.
    pub(crate) fn new_metrics(self: &Arc<Self>) -> Metrics {
        Metrics::new(self.metadata.server.node_id(), ClusterMetrics(Arc::downgrade(self)))
    }

    fn collect(&self, out: &mut Encoder<'_>) {
        self.replicas.main_status().collect(out);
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
        let help = "Replicas of groups on this server, by what they do; those that have stopped by themselves need an operator";
        let states = [("leading", leading), ("following", following), ("stopped", stopped)];
        out.gauges("quorate_group_replicas", help, "state", states);
        let help = "Log entries that the replicas of groups on this server have applied";
        out.counter("quorate_group_entries_applied", help, main.node.group_entries_applied());
        let help = "Replicas on this server, including that of the main group, that no longer apply commands because their states have failed";
        out.gauge("quorate_groups_failed", help, self.replicas.halted().len() as u64);
        let converging = self.metadata.snapshot().groups.converging().count();
        let help = "Groups of the cluster whose replicas are being moved, added or removed";
        out.gauge("quorate_groups_converging", help, converging as u64);
        self.verifier.collect_comparisons(out);
        let disk = self.watchdog.disk_usage();
        let help = "Free space on the disk with the server's data, updated every few seconds";
        if let Some(free) = disk.free_bytes {
            out.gauge("quorate_disk_free_bytes", help, free);
        }
        let help = "The size of the log's files, with its snapshots";
        out.gauge("quorate_disk_log_bytes", help, disk.allocated_bytes);
        // Zero would raise a false alarm before the first status.
        let Some(tolerance) = self.observed().map(|(_, status)| status.health.fault_tolerance) else {
            return;
        };
        let help = "1 if every group has a majority of healthy voters, by the statuses that this server has last got";
        out.gauge("quorate_available", help, u64::from(tolerance.is_some()));
        let help = "How many more servers may fail, for the worst group, by the statuses that this server has last got";
        out.gauge("quorate_fault_tolerance", help, tolerance.unwrap_or(0) as u64);
    }
}
