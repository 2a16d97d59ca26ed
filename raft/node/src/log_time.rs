//! Measures the log's time with the leader's monotonic clock, for state machines that measure time.
//!
//! The leader writes a [`Timestamp`] into each command that it adds to the log. The state machine adds up the
//! differences between them.
//!
//! **The log's time never runs ahead.** Between two commands, it advances by no more than the real time
//! between the sending of the first and the stamping of the second, apart from rounding and the rates of
//! clocks:
//!
//! - Within a term, both timestamps come from one clock, which is read after the command has arrived.
//! - A new leader counts from the moment when it added the last command of an earlier term to its own log.
//!   That is after the command was stamped, so no time is counted twice.
//!
//! **It falls behind only a little.** A node counts while it knows a leader, also as a follower. So a change
//! of leader loses the time without a leader, and the time that the last command needed to reach the new
//! leader. If that node was down or cut off meanwhile, the loss is limited by the [timestamps](REFRESH_MIN)
//! that a leader writes while no command comes. While the state waits for a time, a leader also writes one
//! when it is elected and when it stops. Otherwise servers that are restarted more often than that would
//! never let time pass.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    clock::Clock,
    consensus::{Entries, EntryKind, Envelope, LogIndex, Message, RawNode, Ready, StateRole, Term},
};

/// The shortest interval at which a leader writes timestamps while no command comes.
const REFRESH_MIN: Duration = Duration::from_secs(5);

/// After a longer time without commands, the interval is that time divided by this number. So a group that is
/// idle for a day writes about a hundred timestamps, and no lease is delayed by more than this fraction of
/// its length.
const REFRESH_DIVISOR: u32 = 10;

/// The time at which a leader received a command, by that leader's monotonic clock. Timestamps in the log
/// can decrease if forwarded commands arrived out of order, so measure from the greatest one so far.
///
/// The clocks of different leaders cannot be compared, so each term counts from 0. It begins no earlier than
/// the last command of the terms before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timestamp {
    /// The leader's term.
    pub term: Term,
    /// The milliseconds that this leader has counted, rounded down.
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

/// The clock with which a node measures the log's time. It stands still while the node knows no leader.
pub struct LogClock {
    stamp: Box<dyn Fn(Bytes, Timestamp) -> Bytes + Send>,
    time_command: fn() -> Bytes,
    is_request: fn(&Bytes) -> bool,
    /// The last reading of the machine's monotonic clock.
    read_at: Duration,
    has_leader: bool,
    /// The time that this clock shows. The times below are on this clock.
    now: Duration,
    /// When the last command was added to this node's log.
    last_command: Duration,
    /// The index of the last entry that was added to this node's log.
    last_index: LogIndex,
    /// The term in which this node has last stamped a command.
    term: Term,
    /// The time from which that term counts.
    term_begin: Duration,
    /// When this node has last stamped a command of a client, or the leader has changed.
    last_request: Duration,
    /// See [`Replicated::time_until_deadline`](crate::Replicated::time_until_deadline). It counts from the last command
    /// that was applied.
    time_until_deadline: Option<Duration>,
}

impl LogClock {
    /// `stamp` writes a timestamp into a command. `time_command` returns a command that only carries one.
    /// `is_request` is false for a command that a server adds by itself, with which the group still counts as
    /// idle.
    pub fn new(
        stamp: impl Fn(Bytes, Timestamp) -> Bytes + Send + 'static,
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
        }
    }

    /// Takes a reading of the machine's monotonic clock. Call this after a command or a message has arrived,
    /// and before it is added to the log.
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
    }

    /// Writes the current time into a command that this node adds to the log as the leader of `term`.
    fn stamped(&mut self, term: Term, command: Bytes) -> Bytes {
        if self.term != term {
            self.term = term;
            self.term_begin = self.last_command;
        }
        let elapsed_ms = u64::try_from((self.now - self.term_begin).as_millis()).unwrap_or(u64::MAX);
        (self.stamp)(command, Timestamp { term, elapsed_ms })
    }

    /// Returns the time until the log needs a timestamp without a command.
    fn until_time_command(&self) -> Duration {
        let refresh = REFRESH_MIN.max(self.last_command.saturating_sub(self.last_request) / REFRESH_DIVISOR);
        let wait =
            self.time_until_deadline.map_or(refresh, |time_until_deadline| time_until_deadline.min(refresh));
        (self.last_command + wait).saturating_sub(self.now)
    }

    /// Writes the current time into a client's command, if this node leads.
    pub(crate) fn stamp(&mut self, command: &mut Bytes, raw: &RawNode) {
        if raw.role() == StateRole::Leader {
            if (self.is_request)(command) {
                self.last_request = self.now;
            }
            *command = self.stamped(raw.hard_state().term, std::mem::take(command));
        }
    }

    /// Does the same for the commands that a follower has forwarded in this message. `clock` is the
    /// machine's.
    pub(crate) fn stamp_forwarded(&mut self, envelope: &mut Envelope, raw: &RawNode, clock: &impl Clock) {
        let Message::Propose { proposals, .. } = &mut envelope.message else { return };
        self.advance(clock.now());
        for proposal in proposals.iter_mut().filter(|proposal| proposal.kind == EntryKind::Normal) {
            self.stamp(&mut proposal.data, raw);
        }
    }

    /// Adds a timestamp to the log if this node leads, and no command has come for long enough.
    pub(crate) fn on_tick(&mut self, raw: &mut RawNode, applied: LogIndex) {
        // Until the whole log is applied, `time_until_deadline` may be out of date.
        let is_first = self.term != raw.hard_state().term && self.time_until_deadline.is_some();
        if applied >= self.last_index && (is_first || self.until_time_command().is_zero()) {
            self.propose_time(raw);
        }
    }

    /// Adds the time that this node has counted to the log before it stops, if the state waits for a time.
    pub(crate) fn before_hand_over(&mut self, raw: &mut RawNode) {
        if self.time_until_deadline.is_some() {
            self.propose_time(raw);
        }
    }

    fn propose_time(&mut self, raw: &mut RawNode) {
        if raw.role() == StateRole::Leader {
            // If the proposal is refused, the next timestamp includes this time.
            let _proposed = raw.propose(self.stamped(raw.hard_state().term, (self.time_command)()));
        }
    }

    /// Returns the time after which a leader that quiesces now must wake up, if its state waits for a time.
    pub(crate) fn wake_after(&self) -> Option<Duration> {
        self.time_until_deadline.map(|_| self.until_time_command())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_counts_only_the_time_since_the_last_command() {
        let stamp = |_, timestamp: Timestamp| Bytes::from(timestamp.elapsed_ms.to_string());
        let mut clock = LogClock::new(stamp, Bytes::new, |_| true);
        clock.has_leader = true;
        // The previous leader has written the first ten seconds to the log.
        clock.last_command = Duration::from_secs(10);
        clock.advance(Duration::from_secs(13));
        assert_eq!(clock.stamped(Term(2), Bytes::new()), "3000");
    }
}
