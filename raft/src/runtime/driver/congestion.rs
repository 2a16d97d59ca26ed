//! Notices that requests pile up in a node, long before it has to refuse any. A server then passes fewer requests of each
//! connection to it.

use super::{context::Context, dispatch::Dispatch};
use crate::consensus::{LogIndex, RawNode};

/// With fewer commands than this, a long delay is not taken for a queue. The disk or the network may just be slow, and then
/// needs large batches.
const SHORT_QUEUE: usize = 256;

/// Measures how long commands take from the log to the state machine.
#[derive(Default)]
pub(crate) struct Congestion {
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

impl Congestion {
    /// Counts a tick, in which this number of `commands` wait.
    pub(super) fn on_tick(&mut self, raw: &RawNode, commands: usize, dispatch: &Dispatch) {
        let (commit, dispatched) = (raw.hard_state().commit, dispatch.last.index);
        self.is_held_back = dispatched < self.applicable;
        self.applicable = if dispatched < commit { commit.min(raw.status().durable) } else { LogIndex::ZERO };
        if commands <= SHORT_QUEUE {
            (self.sample, self.delay) = (LogIndex::ZERO, 0);
        } else if dispatch.applied >= self.sample {
            (self.sample, self.delay) = (raw.status().last_index, 0);
        } else {
            self.delay = self.delay.saturating_add(1);
        }
    }

    /// `waiting` is the number of commands or of queries that wait, whichever is greater.
    pub(super) fn is_congested(&self, waiting: usize, context: &Context) -> bool {
        self.is_held_back
            || u64::from(self.delay) >= context.election_ticks.div_ceil(4)
            || waiting > context.options.max_pending_requests / 2
    }
}
