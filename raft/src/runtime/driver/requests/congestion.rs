//! Notices that requests pile up in a node, long before it has to refuse any. A server then passes fewer requests of each
//! connection to it.

use crate::{consensus::LogIndex, runtime::driver::Driver};

/// With fewer commands than this, a long delay is not taken for a queue. The disk or the network may just be slow, and then
/// needs large batches.
const SHORT_QUEUE: usize = 256;

/// The signs of congestion that are not the lengths of queues.
#[derive(Default)]
pub(crate) struct Congestion {
    /// Whether the applier has had a backlog of entries for more than a tick.
    pub(crate) is_applier_behind: bool,
    /// The entry whose delay is being measured.
    sample: LogIndex,
    /// The number of ticks since that entry was the last one of the log.
    delay: u32,
}

impl Driver {
    pub(crate) fn tick_congestion(&mut self) {
        let (commands, congestion) = (self.waiting_proposals(), &mut self.congestion);
        if commands <= SHORT_QUEUE {
            (congestion.sample, congestion.delay) = (LogIndex::ZERO, 0);
        } else if self.applied >= congestion.sample {
            (congestion.sample, congestion.delay) = (self.raw.status().last_index, 0);
        } else {
            congestion.delay = congestion.delay.saturating_add(1);
        }
    }

    /// See [`Handle::is_congested`](crate::Handle::is_congested).
    pub(crate) fn is_congested(&self) -> bool {
        let (commands, queries) = (self.waiting_proposals(), self.queries.len() + self.unanswered.queries);
        self.congestion.is_applier_behind
            || u64::from(self.congestion.delay) >= self.election_ticks().div_ceil(4)
            || commands.max(queries) > self.options.max_pending_requests / 2
    }
}
