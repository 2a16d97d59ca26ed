//! What all parts of a driver use: its options, its time, its counters, and its conditions.

use slog::Logger;

use super::contacts::Contacts;
use crate::{
    consensus::{Config, RawNode, StepError},
    health::{Conditions, Kind, raise},
    runtime::{options::Options, status::Counters},
};

/// The time without a leader, in election timeouts, after which a node warns. An election may need a second attempt.
/// And when a cluster starts, the other nodes may still be starting.
const ELECTION_TIMEOUTS: u64 = 10;

/// The number of ticks between two searches for conditions that have ended by themselves.
const TICKS_TO_EXPIRE: u64 = 64;

pub(crate) struct Context {
    pub(crate) options: Options,
    pub(crate) election_ticks: u64,
    pub(crate) heartbeat_ticks: u64,
    pub(crate) counters: Counters,
    pub(crate) conditions: Conditions,
    /// The number of requests and messages that were dropped because of overload, as of the last tick.
    rejected_count: u64,
}

impl Context {
    pub(super) fn new(config: &Config, options: Options, conditions: Conditions) -> Self {
        let (election_ticks, heartbeat_ticks) = (config.election_ticks.into(), config.heartbeat_ticks.into());
        Self {
            options,
            election_ticks,
            heartbeat_ticks,
            counters: Counters::default(),
            conditions,
            rejected_count: 0,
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

    pub(crate) fn logger(&self) -> &Logger {
        self.conditions.logger()
    }

    /// Raises and clears the conditions that are checked in each tick.
    pub(super) fn check_conditions(&self, raw: &RawNode, contacts: &Contacts) {
        self.check_leader(raw);
        // A server checks its named groups together, because thousands of them would miss the same member.
        if !self.conditions.is_of_named_group() {
            self.check_silent_members(raw, contacts);
            if self.counters.ticks.is_multiple_of(TICKS_TO_EXPIRE) {
                self.conditions.expire();
            }
        }
    }

    /// Checks in each tick whether the node is overloaded. `rejected_count` is the number of requests and messages that
    /// were dropped since the node was started because the queues were full.
    pub(crate) fn check_overload(&mut self, rejected_count: u64) {
        let rejected_count = rejected_count + self.counters.requests_refused;
        if rejected_count > std::mem::replace(&mut self.rejected_count, rejected_count) {
            raise!(
                self.conditions,
                Kind::Overloaded,
                "this node is overloaded, and has dropped {rejected_count} requests and messages: check whether the \
                 state machine is slow or the machine busy, or have clients send less"
            );
        }
    }

    fn check_silent_members(&self, raw: &RawNode, contacts: &Contacts) {
        let silent = contacts.silent_members(raw, self);
        let is_silent =
            |subject: Option<&str>| silent.iter().any(|member| subject == Some(&member.to_string()));
        self.conditions.clear_unless(Kind::MemberSilent, is_silent);
        for member in &silent {
            raise!(
                self.conditions.about(member),
                Kind::MemberSilent,
                "{member} does not answer: check that it is running, and that it and this node can reach each other"
            );
        }
    }

    pub(super) fn check_leader(&self, raw: &RawNode) {
        if raw.leader().is_some() {
            self.conditions.clear(Kind::NoLeader);
            return;
        }
        let ticks = u32::try_from(ELECTION_TIMEOUTS * self.election_ticks).unwrap_or(u32::MAX);
        let (kind, membership) =
            (Kind::NoLeader.after(self.options.tick.saturating_mul(ticks)), raw.membership());
        if !membership.contains(raw.id()) {
            raise!(
                self.conditions,
                kind,
                "this node is not a member of its cluster, and hears no leader: add it through another node, or stop \
                 it";
                "membership" => %membership
            );
        } else if self.counters.messages == 0 {
            raise!(
                self.conditions,
                kind,
                "there is no leader, and no message from another node has arrived yet: check that the others are \
                 running, and that they have the right address of this one (if you use `TcpTransport` yourself, also \
                 that `attach` was called)";
                "membership" => %membership
            );
        } else {
            raise!(
                self.conditions,
                kind,
                "there is no leader, so commands are refused: check that a majority of the voters is running, and that \
                 they can reach each other"; "membership" => %membership
            );
        }
    }

    /// Counts a message that the core has refused, and warns about it.
    pub(crate) fn on_wrong_message(&mut self, error: &StepError) {
        self.counters.messages_rejected += 1;
        if let StepError::CommittedDiffers { .. } = error {
            raise!(self.conditions, Kind::LogDiverged, "cannot follow the leader: {error}");
        } else if let StepError::FollowerDiffers { from, .. } = error {
            raise!(
                self.conditions.about(from),
                Kind::FollowerDiverged,
                "a follower refuses the log: {error}"
            );
        } else {
            raise!(
                self.conditions,
                Kind::InvalidMessage,
                "ignored an invalid message: {error}; check that no two nodes have the same id or address";
                "ignored" => self.counters.messages_rejected
            );
        }
    }
}
