//! Repair metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;

use crate::metrics::{Encoder, MetricSource};

#[derive(Default)]
pub(crate) struct RepairMetrics {
    pub(crate) corrupt_groups: AtomicU64,
    pub(super) entries_repaired: Counter,
    pub(super) entries_discarded: Counter,
    pub(crate) snapshots_repaired: Counter,
    pub(crate) scrubbed_bytes: Counter,
}

impl MetricSource for RepairMetrics {
    fn collect(&self, out: &mut Encoder<'_>) {
        let help = "Replicas on this server with corrupt entries or snapshots awaiting repair";
        out.gauge("quorate_groups_corrupt", help, self.corrupt_groups.load(Ordering::Relaxed));
        let help = "Corrupt entries repaired with a copy from another server";
        out.counter("quorate_entries_repaired", help, self.entries_repaired.get());
        let help = "Entries truncated from the end of a log because one of them was unreadable";
        out.counter("quorate_entries_discarded", help, self.entries_discarded.get());
        let help = "Snapshots fetched or recreated to replace corrupt data";
        out.counter("quorate_snapshots_repaired", help, self.snapshots_repaired.get());
        let help = "Bytes of entries and snapshots read by the scrubber to detect corruption";
        out.counter("quorate_scrubbed_bytes", help, self.scrubbed_bytes.get());
    }
}
