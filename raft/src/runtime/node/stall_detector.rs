//! Warns if one turn of the loop took so long that heartbeats were late, and names the part that caused it.

use std::time::Duration;

use slog::{Logger, info, warn};

use crate::{
    runtime::driver::call_times::{CallTimes, TimedCall},
    util::alarm::Alarm,
};

/// Measures turns, and warns of slow ones.
pub(crate) struct StallDetector {
    logger: Logger,
    /// The maximum duration of a turn: the time between two heartbeats.
    heartbeat: Duration,
    /// The times of the present turn, to which its work is added.
    pub(crate) times: CallTimes,
    alarm: Alarm,
    /// The number of slow turns since the last warning.
    left_out: u64,
}

impl StallDetector {
    /// `heartbeat` is the time between two heartbeats of a leader.
    pub(crate) fn new(heartbeat: Duration, logger: Logger) -> Self {
        Self { logger, heartbeat, times: CallTimes::default(), alarm: Alarm::default(), left_out: 0 }
    }

    /// Ends a turn at the time `now`, which took `took`. Does not warn while there is no leader, because nobody waits
    /// for heartbeats then. For example, a node that starts applies its whole log in this time.
    pub(crate) fn end_turn(&mut self, took: Duration, now: Duration, has_leader: bool) {
        let times = std::mem::take(&mut self.times);
        if took <= self.heartbeat || !has_leader {
            if self.alarm.clear_if_quiet(now).is_some() {
                info!(
                    self.logger,
                    # "resolved",
                    "heartbeats have been on time for a minute: this node keeps up again"
                );
            }
            return;
        }
        if !self.alarm.raise(now) {
            self.left_out += 1;
            return;
        }
        let longest = TimedCall::ALL.into_iter().max_by_key(|call| times.of(*call));
        let longest = longest.filter(|call| times.of(*call) > took / 2);
        let (what, advice) = longest.map_or(
            ("its transport, or a lack of processor time,", "check whether this machine is overloaded"),
            TimedCall::describe,
        );
        let (took, heartbeat) = (took.as_millis(), self.heartbeat.as_millis());
        warn!(
            self.logger,
            "{what} kept the node busy for {took} ms, and a heartbeat is due every {heartbeat} ms, so other nodes may elect \
             another leader: {advice}"; "slow_turns_not_logged" => std::mem::take(&mut self.left_out)
        );
    }
}
