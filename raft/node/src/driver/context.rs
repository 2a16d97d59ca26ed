//! State shared by all parts of a driver: options, time, counters and conditions.

use std::time::Duration;

use slog::Logger;

use super::{awaited_voters::AwaitedVoters, contacts::Contacts, writes::Writes};
use crate::{
    consensus::{Config, RawNode, StepError},
    health::{Conditions, Kind, event, raise},
    options::Options,
    status::Counters,
};

/// Number of election timeouts without a leader before a node warns. Allows for an election that needs a
/// second round, and for peers that are still starting up.
const ELECTION_TIMEOUTS: u64 = 10;

/// Number of attempts to send a snapshot after which the leader warns.
const SNAPSHOT_ATTEMPTS: u32 = 5;

pub(crate) struct Context {
    pub(crate) options: Options,
    pub(crate) election_ticks: u64,
    pub(crate) heartbeat_ticks: u64,
    /// Maximum total size of the stored entries waiting to be applied on a follower.
    pub(super) max_backlog_bytes: u64,
    /// Maximum total size of individually submitted commands that are proposed as one batch.
    pub(super) max_shared_bytes: usize,
    pub(crate) counters: Counters,
    pub(crate) conditions: Conditions,
    pub(crate) awaited_voters: AwaitedVoters,
    /// The number of requests and messages that were dropped because of overload, as of the last tick.
    rejected_count: u64,
    /// The value of `counters.entries_applied` when a leader was last found to lack entries that this node
    /// has committed. The `LogDiverged` condition is cleared once more entries are applied.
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
            awaited_voters: AwaitedVoters::default(),
            rejected_count: 0,
            diverged_at: None,
        }
    }

    /// Returns the number of ticks so far. The driver measures all time in ticks.
    pub(crate) const fn now(&self) -> u64 {
        self.counters.ticks
    }

    /// Returns how many ticks a command waits for a leader if none is known.
    pub(crate) fn leader_timeout(&self) -> u64 {
        self.options.leader_timeout_ticks(self.election_ticks)
    }

    /// Returns how many ticks a request waits while the cluster makes no progress.
    pub(crate) fn request_timeout(&self) -> u64 {
        self.options.request_timeout_ticks(self.election_ticks)
    }

    /// Returns how many ticks a leader's state machine may stall, or lag behind another voter's, before the
    /// leader transfers leadership.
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
        if self.options.overrides.monitor_members {
            self.check_silent_members(raw, contacts);
            self.check_snapshots(raw);
        }
    }

    /// Checks for overload on every tick. `rejected_count` is the total number of requests and messages
    /// dropped because of full queues since the node started.
    pub(crate) fn check_overload(&mut self, rejected_count: u64) {
        let rejected_count = rejected_count + self.counters.requests_rejected;
        if rejected_count > self.rejected_count {
            self.rejected_count = rejected_count;
            event!(
                self.conditions,
                "overloaded",
                "this node is overloaded and has dropped {rejected_count} requests and messages; check for \
                 a slow state machine, a busy host or excessive client load"
            );
        }
    }

    /// Warns if a main loop iteration `took` more than half an election timeout. Shorter heartbeat delays are
    /// harmless.
    pub(crate) fn warn_if_slow(&self, took: Duration) {
        let took = took.as_millis();
        let timeout = self.options.tick.as_millis() * u128::from(self.election_ticks);
        if took > timeout / 2 {
            event!(
                self.conditions,
                "slow_loop",
                "a main loop iteration took {took} ms, which may trigger an election (election timeout: \
                 {timeout} ms); check for an overloaded host or blocking transport or storage calls"
            );
        }
    }

    /// Warns that the state machine has left the main loop, because one run `took` too long.
    pub(super) fn warn_of_slow_apply(&self, took: Duration) {
        event!(
            self.conditions,
            "slow_apply_on_loop",
            "applying commands blocked the main loop for {} ms, so the state machine now runs on a separate \
             thread; return `true` from `may_block` if `apply` or a callback can be slow",
            took.as_millis()
        );
    }

    fn check_silent_members(&self, raw: &RawNode, contacts: &Contacts) {
        let mut silent = Vec::new();
        let unresponsive = contacts.unresponsive_members(raw, self);
        // Only a message from the member shows that it has recovered.
        self.conditions.withdraw(Kind::MemberUnresponsive, |member| {
            member.is_some_and(|member| !unresponsive.contains(&member) && contacts.is_silent(member, self))
        });
        for member in unresponsive {
            let message = format!(
                "{member} is not responding; check that it is running and that the network works in both \
                 directions"
            );
            silent.push((self.conditions.about(member), Kind::MemberUnresponsive, message));
        }
        self.conditions.replace(&[Kind::MemberUnresponsive], &silent);
    }

    fn check_snapshots(&self, raw: &RawNode) {
        let mut found = Vec::new();
        let followers = raw.status().progress;
        let is_follower = |member| followers.iter().any(|(follower, _)| member == Some(*follower));
        self.conditions.withdraw(Kind::SnapshotUndelivered, |member| !is_follower(member));
        for (member, progress) in followers {
            if let Some(snapshot) = progress.snapshot
                && progress.snapshot_attempts >= SNAPSHOT_ATTEMPTS
            {
                let message = format!(
                    "cannot deliver a snapshot of {} bytes to {member}; check that it fits within the \
                     transport's `max_snapshot_bytes` and the receiver's free space",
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
        let message = if self.awaited_voters.is_waiting() {
            &self.awaited_voters.message()
        } else if !raw.membership().contains(raw.id()) {
            "this node has no leader and does not consider itself a member; if it is being added, check \
             that a majority of the voters is running and can reach its address"
        } else if self.counters.messages == 0 {
            "there is no leader, and no peer has contacted this node yet; check that the peers are running \
             and have the correct address for this node"
        } else if writes.are_slow(self) {
            "there is no leader, and this node's disk is slow (writes exceed the election timeout); check \
             that a majority of the voters is reachable and has healthy disks"
        } else {
            "there is no leader, so commands are rejected; check that a majority of the voters is running \
             and mutually reachable"
        };
        let conditions = self.conditions.after(self.options.tick.saturating_mul(ticks));
        raise!(conditions, Kind::NoLeader, "{message}"; "membership" => %raw.membership());
    }

    /// Counts and logs a message that the core rejected.
    pub(crate) fn on_wrong_message(&mut self, error: &StepError) {
        self.counters.messages_rejected += 1;
        if let StepError::CommittedLogDiverged { .. } = error {
            self.diverged_at = Some(self.counters.entries_applied);
            raise!(self.conditions, Kind::LogDiverged, "cannot follow the leader: {error}");
        } else if let StepError::FollowerLogDiverged { .. } = error {
            event!(self.conditions, "follower_diverged", "a follower rejected this leader's log: {error}");
        } else if let StepError::SnapshotSizeMismatch { .. } = error {
            event!(self.conditions, "snapshot_size_mismatch", "dropped a snapshot: {error}");
        } else {
            event!(
                self.conditions,
                "invalid_message",
                "ignored an invalid message (possibly a duplicate node ID or address): {error}";
                "ignored" => self.counters.messages_rejected
            );
        }
    }
}
