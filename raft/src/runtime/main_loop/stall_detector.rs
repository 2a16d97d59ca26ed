//! Warns if one turn of the loop took so long that heartbeats were late, and names the part that caused it.

use std::time::Duration;

use crate::{
    health::{Conditions, Kind, raise},
    runtime::driver::call_times::{CallTimes, TimedCall},
};

/// Measures turns, and warns of slow ones.
pub(crate) struct StallDetector {
    conditions: Conditions,
    /// The maximum duration of a turn: the time between two heartbeats.
    heartbeat: Duration,
    /// The times of the present turn, to which its work is added.
    pub(crate) times: CallTimes,
}

impl StallDetector {
    /// `heartbeat` is the time between two heartbeats of a leader.
    pub(crate) fn new(heartbeat: Duration, conditions: Conditions) -> Self {
        Self { conditions, heartbeat, times: CallTimes::default() }
    }

    /// Ends a turn that took `took`. Does not warn while there is no leader, because nobody waits
    /// for heartbeats then. For example, a node that starts applies its whole log in this time.
    pub(crate) fn end_turn(&mut self, took: Duration, has_leader: bool) {
        let times = std::mem::take(&mut self.times);
        if took <= self.heartbeat || !has_leader {
            return;
        }
        let longest = TimedCall::ALL.into_iter().max_by_key(|call| times.of(*call));
        let longest = longest.filter(|call| times.of(*call) > took / 2);
        let (what, advice) = longest.map_or(
            ("its transport, or a lack of processor time,", "check whether this machine is overloaded"),
            TimedCall::describe,
        );
        let (took, heartbeat) = (took.as_millis(), self.heartbeat.as_millis());
        raise!(
            self.conditions,
            Kind::SlowTurn,
            "{what} kept the node busy for {took} ms, and a heartbeat is due every {heartbeat} ms, so other nodes may elect \
             another leader: {advice}"
        );
    }
}
