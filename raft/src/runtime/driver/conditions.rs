//! The conditions of a node: it knows no leader, misses a member, cannot make snapshots, is overloaded, or receives
//! invalid messages.

use std::fmt::Display;

use super::Driver;
use crate::{
    consensus::{NodeId, StepError},
    health::{Kind, raise},
};

/// The time without a leader, in election timeouts, after which a node warns. An election may need a second attempt.
/// And when a cluster starts, the other nodes may still be starting.
const ELECTION_TIMEOUTS: u64 = 10;

/// The number of ticks between two searches for conditions that have ended by themselves.
const TICKS_TO_EXPIRE: u64 = 64;

impl Driver {
    /// Raises and clears the conditions that are checked in each tick.
    pub(super) fn tick_conditions(&self) {
        self.check_leader();
        // A server checks its named groups together, because thousands of them would miss the same member.
        if !self.conditions.is_of_named_group() {
            self.check_silent_members();
            if self.counters.ticks.is_multiple_of(TICKS_TO_EXPIRE) {
                self.conditions.expire();
            }
        }
    }

    /// Checks in each tick whether the node is overloaded. `rejected_count` is the number of requests and messages that
    /// were dropped since the node was started because the queues were full.
    pub(crate) fn tick_overload(&mut self, rejected_count: u64) {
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

    fn check_silent_members(&self) {
        let silent = self.silent_members();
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

    pub(super) fn check_leader(&self) {
        if self.raw.leader().is_some() {
            self.conditions.clear(Kind::NoLeader);
            return;
        }
        let ticks = u32::try_from(ELECTION_TIMEOUTS * self.election_ticks()).unwrap_or(u32::MAX);
        let (kind, membership) =
            (Kind::NoLeader.after(self.options.tick.saturating_mul(ticks)), self.raw.membership());
        if !membership.contains(self.raw.id()) {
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
    pub(super) fn on_wrong_message(&mut self, error: &StepError) {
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

    /// Handles a snapshot that could not be made or saved.
    pub(super) fn on_snapshot_failed(&mut self, error: &dyn Display) {
        self.compaction.on_failed(self.election_ticks());
        self.counters.snapshots_failed += 1;
        // A state that has failed has no snapshots, and that is a condition of its own.
        if self.failure.is_none() {
            raise!(
                self.conditions,
                Kind::SnapshotFailed,
                "cannot make a snapshot, so the log keeps growing: {error}; unless the state is the problem, \
                 check whether the disk has room for one"
            );
        }
    }

    /// Warns that the log is compacted although a follower will need these entries after the snapshot that it is
    /// receiving.
    pub(super) fn warn_of_slow_snapshot(&self, follower: NodeId) {
        raise!(
            self.conditions,
            Kind::SnapshotTooSlow,
            "{follower} receives its snapshot more slowly than the log grows, and will need another one: raise \
             `Options::catch_up_log_bytes`, or have clients write less until {follower} has caught up"
        );
    }

    /// Ends the warning that no snapshots can be made.
    pub(super) fn on_snapshot_succeeded(&self) {
        self.conditions.clear(Kind::SnapshotFailed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        MemStorage,
        consensus::{Config, Entries, EntryId, Envelope, LogIndex, Message, Term},
        logging::discard,
        runtime::{Options, test_state_machine::Journal},
    };

    /// Returns node 1 in a cluster of these voters.
    fn driver(voters: &[u64]) -> Driver {
        let storage = MemStorage::with_voters(voters.iter().copied().map(NodeId));
        Driver::open(Config::new(NodeId(1), 1), Options::default(), Journal::default(), storage, discard())
            .unwrap()
            .0
    }

    fn hear(driver: &mut Driver, message: Message) {
        driver.on_message(Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), message }).unwrap();
    }

    fn after_a_tick(driver: &mut Driver) -> String {
        driver.on_tick();
        driver.status().conditions().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_node_without_a_leader_says_what_to_do_until_it_has_one() {
        assert!(after_a_tick(&mut driver(&[2, 3])).contains("add it through another node"));
        let mut driver = driver(&[1, 2, 3]);
        assert!(after_a_tick(&mut driver).contains("`attach` was called"));
        hear(&mut driver, Message::VoteResponse { granted: false, committed: None });
        assert!(after_a_tick(&mut driver).contains("a majority of the voters"));
        let (previous, entries) = (EntryId::ZERO, Entries::EMPTY);
        hear(&mut driver, Message::AppendRequest { previous, entries, commit: LogIndex(0) });
        assert_eq!(after_a_tick(&mut driver), "");
    }

    #[test]
    fn a_node_that_turns_requests_away_says_so() {
        let mut driver = driver(&[1]);
        driver.tick_overload(0);
        assert!(!after_a_tick(&mut driver).contains("overloaded"));
        driver.tick_overload(3);
        assert!(after_a_tick(&mut driver).contains("has dropped 3 requests"));
    }
}
