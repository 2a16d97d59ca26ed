//! What all parts of a driver use: its options, its time, its counters, and its conditions.

use std::time::Duration;

use slog::Logger;

use super::{contacts::Contacts, writes::Writes};
use crate::{
    consensus::{Config, RawNode, StepError},
    health::{Conditions, Kind, event, raise},
    options::Options,
    status::Counters,
};

/// The time without a leader, in election timeouts, after which a node warns. An election may need a second
/// attempt. And when a cluster starts, the other nodes may still be starting.
const ELECTION_TIMEOUTS: u64 = 10;

/// After this number of attempts to send a snapshot, a leader warns.
const SNAPSHOT_ATTEMPTS: u32 = 5;

pub(crate) struct Context {
    pub(crate) options: Options,
    pub(crate) election_ticks: u64,
    pub(crate) heartbeat_ticks: u64,
    /// The maximum size of the stored entries that wait for the applier of a follower.
    pub(super) max_backlog_bytes: u64,
    /// The maximum size of single commands that are proposed as one batch.
    pub(super) max_shared_bytes: usize,
    pub(crate) counters: Counters,
    pub(crate) conditions: Conditions,
    /// The number of requests and messages that were dropped because of overload, as of the last tick.
    rejected_count: u64,
    /// The number of applied entries when a leader last lacked committed entries of this node.
    diverged_at: Option<u64>,
}

impl Context {
    pub(super) fn new(config: &Config, options: Options, conditions: Conditions) -> Self {
        let election_ticks = config.election_ticks.into();
        let heartbeat_ticks = config.heartbeat_ticks.into();
        Self {
            max_backlog_bytes: options.catch_up_log_bytes.max(config.max_applying_bytes as u64),
            max_shared_bytes: config.max_entry_bytes.min(config.max_uncommitted_bytes / 16),
            options,
            election_ticks,
            heartbeat_ticks,
            counters: Counters::default(),
            conditions,
            rejected_count: 0,
            diverged_at: None,
        }
    }

    /// Returns the number of ticks so far, in which a driver measures all times.
    pub(crate) const fn now(&self) -> u64 {
        self.counters.ticks
    }

    /// Returns the number of ticks for which a request waits for a cluster that makes no progress.
    pub(crate) fn request_timeout(&self) -> u64 {
        self.options.request_timeout_ticks(self.election_ticks)
    }

    /// Returns for how many ticks the state machine of a leader may be stuck, or behind that of another
    /// voter.
    pub(super) const fn stall_ticks(&self) -> u64 {
        5 * self.election_ticks
    }

    pub(crate) fn logger(&self) -> &Logger {
        self.conditions.logger()
    }

    /// Raises and clears the conditions that are checked in each tick.
    pub(super) fn check_conditions(&mut self, raw: &RawNode, contacts: &Contacts, writes: &Writes) {
        self.check_leader(raw, writes);
        if self.diverged_at.is_some_and(|applied| applied < self.counters.entries_applied) {
            self.diverged_at = None;
            self.conditions.clear(Kind::LogDiverged);
        }
        if self.options.monitor_members {
            self.check_silent_members(raw, contacts);
            self.check_snapshots(raw);
        }
    }

    /// Checks in each tick whether the node is overloaded. `rejected_count` is the number of requests and
    /// messages that were dropped since the node was started because the queues were full.
    pub(crate) fn check_overload(&mut self, rejected_count: u64) {
        let rejected_count = rejected_count + self.counters.requests_rejected;
        if rejected_count > self.rejected_count {
            self.rejected_count = rejected_count;
            event!(
                self.conditions,
                "overloaded",
                "this node is overloaded, and has dropped {rejected_count} requests and messages: check whether the \
                 state machine is slow or the machine busy, or have clients send less"
            );
        }
    }

    /// Warns if an iteration of the loop `took` more than half an election timeout. A heartbeat that is less
    /// late does no harm.
    pub(crate) fn warn_if_slow(&self, took: Duration) {
        let took = took.as_millis();
        let timeout = self.options.tick.as_millis() * u128::from(self.election_ticks);
        if took > timeout / 2 {
            event!(
                self.conditions,
                "slow_loop",
                "one iteration of the main loop took {took} ms, and the election timeout is {timeout} ms, so other nodes may \
                 elect another leader: check whether this machine is overloaded, and whether the transport or the storage blocks"
            );
        }
    }

    fn check_silent_members(&self, raw: &RawNode, contacts: &Contacts) {
        let mut silent = Vec::new();
        for member in contacts.silent_members(raw, self) {
            let message = format!(
                "{member} does not answer: check that it is running, and that it and this node can reach each other"
            );
            silent.push((self.conditions.about(member), Kind::MemberSilent, message));
        }
        self.conditions.replace(&[Kind::MemberSilent], &silent);
    }

    fn check_snapshots(&self, raw: &RawNode) {
        let mut found = Vec::new();
        for (member, progress) in raw.status().progress {
            if let Some(snapshot) = progress.snapshot
                && progress.snapshot_attempts >= SNAPSHOT_ATTEMPTS
            {
                let message = format!(
                    "a snapshot of {} bytes does not reach {member}: check that the transport allows this size \
                     (`max_snapshot_bytes`), and that {member} has room for it",
                    snapshot.data.size()
                );
                found.push((self.conditions.about(member), Kind::SnapshotUndelivered, message));
            }
        }
        self.conditions.replace(&[Kind::SnapshotUndelivered], &found);
    }

    pub(super) fn check_leader(&self, raw: &RawNode, writes: &Writes) {
        if raw.leader().is_some() {
            self.conditions.clear(Kind::NoLeader);
            return;
        }
        let ticks = u32::try_from(ELECTION_TIMEOUTS * self.election_ticks).unwrap_or(u32::MAX);
        let message = if !raw.membership().contains(raw.id()) {
            "this node hears no leader, and is not a member as far as it knows: if it is being added, check that a majority of \
             the voters is running, and can reach it at its address"
        } else if self.counters.messages == 0 {
            "there is no leader, and no message from another node has arrived yet: check that the others are running, and \
             that they have the right address of this one"
        } else if writes.are_slow(self) {
            "there is no leader, and this node's disk is slow: a write takes longer than the election timeout; check \
             that a majority of the voters is reachable and has healthy disks"
        } else {
            "there is no leader, so commands are refused: check that a majority of the voters is running, and that they \
             can reach each other"
        };
        let conditions = self.conditions.after(self.options.tick.saturating_mul(ticks));
        raise!(conditions, Kind::NoLeader, "{message}"; "membership" => %raw.membership());
    }

    /// Counts a message that the core has refused, and warns about it.
    pub(crate) fn on_wrong_message(&mut self, error: &StepError) {
        self.counters.messages_rejected += 1;
        if let StepError::CommittedLogDiverged { .. } = error {
            self.diverged_at = Some(self.counters.entries_applied);
            raise!(self.conditions, Kind::LogDiverged, "cannot follow the leader: {error}");
        } else if let StepError::FollowerLogDiverged { .. } = error {
            event!(self.conditions, "follower_diverged", "a follower refuses the log: {error}");
        } else {
            event!(
                self.conditions,
                "invalid_message",
                "ignored an invalid message: {error}; check that no two nodes have the same id or address";
                "ignored" => self.counters.messages_rejected
            );
        }
    }
}
