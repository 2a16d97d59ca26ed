//! Measures log time with the leader's monotonic clock, for state machines that depend on time.
//!
//! The leader writes a [`Timestamp`] into each command that it appends. The state machine sums the
//! differences between consecutive timestamps.
//!
//! **Log time never runs ahead of real time.** Between two commands, it advances by no more than the real
//! time from when the first was sent until the second was timestamped, apart from rounding and clock drift:
//!
//! - Within a term, both timestamps come from one clock, which is read after the command has arrived.
//! - A new leader counts from when it appended the last command of an earlier term to its own log. That
//!   happens after the command was timestamped, so no time is counted twice.
//!
//! **Log time lags only slightly.** Every node, including followers, counts time while it knows a leader. A
//! leader change therefore loses the leaderless period, plus the time the last command took to reach the new
//! leader. If the new leader was down or partitioned, the loss is bounded by the periodic
//! [timestamps](REFRESH_MIN) that an idle leader writes. While the state machine has a pending deadline, a
//! leader also writes a timestamp when it is elected and when it stops. Otherwise time would never advance on
//! servers that restart more often than the refresh interval.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    clock::Clock,
    consensus::{Entries, EntryKind, Envelope, LogIndex, Message, Proposed, RawNode, Ready, StateRole, Term},
};

/// The minimum interval between an idle leader's periodic timestamps.
const REFRESH_MIN: Duration = Duration::from_secs(5);

/// After a long idle period, the timestamp interval is the idle time divided by this number. A group that is
/// idle for a day thus writes about a hundred timestamps, and no lease expiry is delayed by more than this
/// fraction of the lease's duration.
const REFRESH_DIVISOR: u32 = 10;

/// The time at which a leader received a command, by that leader's monotonic clock. Timestamps in the log can
/// decrease if forwarded commands arrived out of order, so measure elapsed time from the greatest timestamp
/// so far.
///
/// Different leaders' clocks are not comparable, so each term counts from 0. A term's origin is no earlier
/// than the last command of the preceding terms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timestamp {
    /// The leader's term.
    pub term: Term,
    /// Milliseconds elapsed on this leader's clock, rounded down.
    pub elapsed_ms: u64,
}

impl Timestamp {
    /// Returns the milliseconds that have passed since `earlier`, which is the timestamp of an earlier
    /// command in the same log.
    pub fn ms_since(self, earlier: Self) -> u64 {
        if self.term == earlier.term {
            self.elapsed_ms.saturating_sub(earlier.elapsed_ms)
        } else {
            self.elapsed_ms
        }
    }
}

/// A node's clock for log time. Paused while the node knows no leader.
pub struct LogClock {
    stamp: Box<dyn Fn(Bytes, Timestamp, u64) -> Bytes + Send>,
    time_command: fn() -> Bytes,
    is_request: fn(&Bytes) -> bool,
    /// The last reading of the machine's monotonic clock.
    read_at: Duration,
    has_leader: bool,
    /// This clock's current time. The fields below use the same time base.
    now: Duration,
    /// When the last command was added to this node's log.
    last_command: Duration,
    /// The index of the last entry that was added to this node's log.
    last_index: LogIndex,
    /// The last term in which this node timestamped a command.
    term: Term,
    /// The origin of the timestamps in `term`.
    term_begin: Duration,
    /// When this node last timestamped a client command or saw a leader change.
    last_request: Duration,
    /// See `Replicated::time_until_deadline`. Relative to the last
    /// applied command.
    time_until_deadline: Option<Duration>,
    /// Whether the deadline has stayed due since this node last proposed a timestamp. Only ticks retry it then.
    is_overdue: bool,
    /// The highest [epoch](crate::Options::epoch) that this node knows.
    epoch: u64,
}

impl LogClock {
    /// Creates a log clock. `stamp` gets a command, its timestamp and the node's epoch, and returns the command
    /// to append. `time_command` returns a command that carries only a timestamp. `is_request` returns `false` for
    /// server-generated commands, which do not reset the group's idle time.
    pub fn new(
        stamp: impl Fn(Bytes, Timestamp, u64) -> Bytes + Send + 'static,
        time_command: fn() -> Bytes,
        is_request: fn(&Bytes) -> bool,
    ) -> Self {
        Self {
            stamp: Box::new(stamp),
            time_command,
            is_request,
            read_at: Duration::ZERO,
            has_leader: false,
            now: Duration::ZERO,
            last_command: Duration::ZERO,
            last_index: LogIndex::ZERO,
            term: Term::ZERO,
            term_begin: Duration::ZERO,
            last_request: Duration::ZERO,
            time_until_deadline: None,
            is_overdue: false,
            epoch: 0,
        }
    }

    /// Advances to `read_at`, a reading of the system's monotonic clock. Call this after a command or message
    /// arrives and before it is appended to the log.
    pub(crate) fn advance(&mut self, read_at: Duration) {
        if self.has_leader {
            self.now += read_at.saturating_sub(self.read_at);
        }
        self.read_at = read_at;
    }

    /// Records the leader and the new entries in a `Ready`.
    pub(crate) fn on_ready(&mut self, ready: &Ready) {
        if let Some(leadership) = ready.leadership {
            self.has_leader = leadership.leader.is_some();
            self.last_request = self.now;
        }
        let mut entries = ready.entries.iter().flat_map(|run| run.iter());
        if ready.snapshot.is_some() || entries.any(|entry| entry.kind() == EntryKind::Normal) {
            self.last_command = self.now;
        }
        if let Some(last) = ready.entries.last().and_then(Entries::last_id) {
            self.last_index = last.index;
        }
    }

    pub(crate) fn on_applied(&mut self, time_until_deadline: Option<Duration>) {
        self.time_until_deadline = time_until_deadline;
        if time_until_deadline != Some(Duration::ZERO) {
            self.is_overdue = false;
        }
    }

    pub(crate) fn learn_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Writes the current time into a command that this node adds to the log as the leader of `term`.
    fn stamped(&mut self, term: Term, command: Bytes) -> Bytes {
        if self.term != term {
            self.term = term;
            self.term_begin = self.last_command;
        }
        let elapsed_ms = u64::try_from((self.now - self.term_begin).as_millis()).unwrap_or(u64::MAX);
        (self.stamp)(command, Timestamp { term, elapsed_ms }, self.epoch)
    }

    /// Returns the time until a timestamp-only entry is due.
    fn until_time_command(&self) -> Duration {
        let refresh = REFRESH_MIN.max(self.last_command.saturating_sub(self.last_request) / REFRESH_DIVISOR);
        let wait =
            self.time_until_deadline.map_or(refresh, |time_until_deadline| time_until_deadline.min(refresh));
        (self.last_command + wait).saturating_sub(self.now)
    }

    /// Writes the current time into a client's command if this node is the leader.
    pub(crate) fn stamp(&mut self, command: &mut Bytes, raw: &RawNode) {
        if raw.role() == StateRole::Leader {
            if (self.is_request)(command) {
                self.last_request = self.now;
            }
            *command = self.stamped(raw.hard_state().term, std::mem::take(command));
        }
    }

    /// Timestamps the commands that a follower forwarded in `envelope`. `clock` is the system's monotonic
    /// clock.
    pub(crate) fn stamp_forwarded(&mut self, envelope: &mut Envelope, raw: &RawNode, clock: &impl Clock) {
        let Message::Propose { proposals, .. } = &mut envelope.message else { return };
        self.advance(clock.now());
        for proposal in proposals.iter_mut().filter(|proposal| proposal.kind == EntryKind::Normal) {
            self.stamp(&mut proposal.data, raw);
        }
    }

    /// Returns when, on the system's monotonic clock, a leader must append a timestamp for the state machine's deadline.
    /// Returns `None` while the log has unapplied entries, which may change the deadline.
    pub(crate) fn deadline(&self, raw: &RawNode, applied: LogIndex) -> Option<Duration> {
        let wait = self.time_until_deadline?;
        if self.is_overdue || applied < self.last_index || raw.role() != StateRole::Leader {
            return None;
        }
        // Log time advances only by whole milliseconds.
        let wait_ms = u64::try_from(wait.as_nanos().div_ceil(1_000_000).max(1)).ok()?;
        let due = self.last_command.checked_add(Duration::from_millis(wait_ms))?;
        self.read_at.checked_add(due.saturating_sub(self.now))
    }

    /// On the leader, appends a timestamp if no command has arrived for long enough.
    pub(crate) fn on_tick(&mut self, raw: &mut RawNode, applied: LogIndex) {
        // Wait until the whole log is applied, because `time_until_deadline` may be out of date until then.
        let is_first = self.term != raw.hard_state().term && self.time_until_deadline.is_some();
        if applied >= self.last_index && (is_first || self.until_time_command().is_zero()) {
            self.propose_time(raw);
        }
    }

    /// Records the elapsed time in the log before this node stops, if the state machine has a pending
    /// deadline.
    pub(crate) fn before_stop(&mut self, raw: &mut RawNode) {
        if self.time_until_deadline.is_some() {
            self.propose_time(raw);
        }
    }

    pub(crate) fn propose_time(&mut self, raw: &mut RawNode) {
        if raw.role() == StateRole::Leader {
            self.is_overdue = true;
            // If the proposal is rejected, the next timestamp will cover the elapsed time.
            let command = self.stamped(raw.hard_state().term, (self.time_command)());
            if let Ok(Proposed::Appended(id)) = raw.propose(command) {
                self.last_index = id.index;
            }
        }
    }

    /// Returns how long a leader that quiesces now may sleep, if its state machine has a pending deadline.
    pub(crate) fn wake_after(&self) -> Option<Duration> {
        self.time_until_deadline.map(|_| self.until_time_command())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_counts_only_the_time_since_the_last_command() {
        let stamp = |_, timestamp: Timestamp, _| Bytes::from(timestamp.elapsed_ms.to_string());
        let mut clock = LogClock::new(stamp, Bytes::new, |_| true);
        clock.has_leader = true;
        // The previous leader has written the first ten seconds to the log.
        clock.last_command = Duration::from_secs(10);
        clock.advance(Duration::from_secs(13));
        assert_eq!(clock.stamped(Term(2), Bytes::new()), "3000");
    }
}
