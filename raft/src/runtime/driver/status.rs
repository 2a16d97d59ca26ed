//! The status that the driver reports.

use std::collections::BTreeMap;

use super::Driver;
use crate::runtime::status::NodeStatus;

impl Driver {
    /// Returns the current status of the node, without the lengths of the loop's queues.
    #[must_use]
    pub(crate) fn status(&self) -> NodeStatus {
        NodeStatus {
            core: self.raw.status(),
            queued_requests: 0,
            queued_messages: 0,
            waiting_proposals: self.waiting_proposals(),
            waiting_queries: self.queries.len() + self.unanswered.queries,
            readys_being_written: self.pending_writes.len(),
            entries_being_applied: self.handed_out.index.0.saturating_sub(self.applied.0),
            is_storage_full: self.disk_full.is_short(),
            session_usage: self.session_usage,
            counters: self.counters,
            is_quiesced: false,
            last_heard: self.last_heard(),
            silent_members: self.silent_members(),
            addresses: BTreeMap::new(),
            guard: self.guard().cloned(),
            failure: self.failure.clone(),
            stopped: None,
            conditions: self.conditions.clone(),
        }
    }
}
