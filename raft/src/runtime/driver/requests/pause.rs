//! Holds new commands back for a moment, so that a backup can copy all groups at the same point in time.
//!
//! The commands wait like those that have no leader yet, so they keep their order and their clients see only a delay.
//! The pause ends by itself, and safety never depends on it.

use std::time::Duration;

use crate::{
    consensus::{LogIndex, StateRole},
    runtime::{
        driver::Driver,
        request::{completion::Completion, outcome::Outcome},
    },
};

/// A pause of the commands.
pub(crate) struct CommandPause {
    /// The last tick of the pause.
    pub(super) until: u64,
    /// Gets the commit index when the earlier commands are decided, or after the tick `report_by`.
    client: Option<Completion<LogIndex>>,
    report_by: u64,
}

impl Driver {
    /// Holds new commands back for `time`, and ends an earlier pause. Tells `client` the commit index as soon as the
    /// earlier commands of this node are decided, but after half of that time at the latest.
    pub(crate) fn pause_commands(&mut self, time: Duration, client: Completion<LogIndex>) {
        let ticks = u64::try_from(time.as_nanos().div_ceil(self.options.tick.as_nanos())).unwrap_or(0);
        let (until, report_by) = (self.counters.ticks + ticks, self.counters.ticks + ticks / 2);
        self.pause = Some(Box::new(CommandPause { until, client: Some(client), report_by }));
        self.check_pause();
        if ticks == 0 {
            self.pause = None;
        }
    }

    /// Answers the client of the pause if that is due, and ends the pause when its time is over.
    pub(crate) fn check_pause(&mut self) {
        let Some(pause) = &mut self.pause else { return };
        let (commit, now) = (self.raw.hard_state().commit, self.counters.ticks);
        // A leader also has entries for which no client waits here.
        let is_drained = || {
            self.pending_proposals.len() == 0
                && (self.raw.role() != StateRole::Leader || self.raw.status().last_index == commit)
        };
        if let Some(client) = pause.client.take_if(|_| now > pause.report_by || is_drained()) {
            client.complete(Outcome::Applied(commit));
        }
        if now > pause.until {
            self.pause = None;
        }
    }
}
