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
    /// Whether entries have waited for a whole tick until the applier may get them
    /// ([`Config::max_applying_bytes`](crate::Config::max_applying_bytes)). The applier does not see this part of its backlog.
    is_held_back: bool,
    /// The last entry that was committed and durable at the last tick, if the applier did not have it yet.
    applicable: LogIndex,
    /// The entry whose delay is being measured.
    sample: LogIndex,
    /// The number of ticks since that entry was the last one of the log.
    delay: u32,
}

impl Driver {
    pub(crate) fn tick_congestion(&mut self) {
        let (commands, congestion) = (self.waiting_proposals(), &mut self.congestion);
        let (commit, dispatched) = (self.raw.hard_state().commit, self.handed_out.index);
        congestion.is_held_back = dispatched < congestion.applicable;
        congestion.applicable =
            if dispatched < commit { commit.min(self.raw.status().durable) } else { LogIndex::ZERO };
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
            || self.congestion.is_held_back
            || u64::from(self.congestion.delay) >= self.election_ticks().div_ceil(4)
            || commands.max(queries) > self.options.max_pending_requests / 2
    }
}
