//! Warnings for the operator: the node knows no leader, cannot make snapshots, is overloaded, receives invalid
//! messages, or runs out of keys.

use std::{fmt::Display, time::Duration};

use slog::{info, warn};

use super::Driver;
use crate::{
    consensus::{NodeId, StepError},
    util::alarm::Alarm,
};

/// The time without a leader, in election timeouts, after which a node warns. An election may need a second attempt.
/// And when a cluster starts, the other nodes may still be starting.
const ELECTION_TIMEOUTS: u32 = 10;

/// The alarms of one node.
pub(crate) struct Alarms {
    no_leader: Alarm,
    no_snapshots: Alarm,
    slow_snapshots: Alarm,
    wrong_messages: Alarm,
    overload: Alarm,
    keys: Alarm,
    /// The total number of requests and messages that were dropped because of overload, as of the last tick.
    rejected_count: u64,
}

impl Alarms {
    pub(crate) fn new(tick: Duration, election_ticks: u32) -> Self {
        let timeout = tick.saturating_mul(election_ticks).saturating_mul(ELECTION_TIMEOUTS);
        Self {
            no_leader: Alarm::after(timeout),
            no_snapshots: Alarm::default(),
            slow_snapshots: Alarm::default(),
            wrong_messages: Alarm::default(),
            overload: Alarm::default(),
            keys: Alarm::default(),
            rejected_count: 0,
        }
    }
}

impl Driver {
    /// Returns how long the node has been running. This is computed from its ticks, because the driver has no clock.
    pub(super) fn time(&self) -> Duration {
        self.options.tick.mul_f64(self.counters.ticks as f64)
    }

    /// Checks in each tick whether there is a leader.
    pub(super) fn tick_alarms(&mut self) {
        let now = self.time();
        if self.alarms.wrong_messages.clear_if_quiet(now).is_some() {
            info!(self.logger, # "resolved", "no invalid message has arrived for a minute");
        }
        self.check_session_usage(now);
        let Some(leader) = self.raw.leader() else {
            if self.alarms.no_leader.raise(now) {
                self.warn_of_no_leader();
            }
            return;
        };
        if let Some(lasted) = self.alarms.no_leader.clear(now) {
            info!(
                self.logger,
                # "resolved",
                "{leader} leads, after {lasted:.0?} without a leader: commands are accepted again"
            );
        }
    }

    /// Checks in each tick whether the node is overloaded. `rejected_count` is the number of requests and messages that
    /// were dropped since the node was started because the queues were full.
    pub(crate) fn tick_overload(&mut self, rejected_count: u64) {
        let (now, rejected_count) = (self.time(), rejected_count + self.counters.requests_refused);
        let before = std::mem::replace(&mut self.alarms.rejected_count, rejected_count);
        if rejected_count > before {
            if self.alarms.overload.raise(now) {
                warn!(
                    self.logger,
                    "this node is overloaded, and has dropped {rejected_count} requests and messages: check whether the \
                     state machine is slow or the machine busy, or have clients send less"
                );
            }
        } else if self.alarms.overload.clear_if_quiet(now).is_some() {
            info!(self.logger, # "resolved", "this node has dropped nothing for a minute, and keeps up again");
        }
    }

    fn check_session_usage(&mut self, now: Duration) {
        let Some(usage) = self.session_usage else { return };
        let percent = usage.keys_used_percent();
        if !usage.is_high() {
            if self.alarms.keys.clear(now).is_some() {
                info!(self.logger, # "resolved", "`call_once` has enough room again: it uses {percent} % of the budget for keys");
            }
        } else if self.alarms.keys.raise(now) {
            warn!(
                self.logger,
                "`call_once` uses {percent} % of the budget for keys, and will soon refuse new keys or discard replies: raise the budget with \
                 `quorate session-budget` or `set_session_budget`"
            );
        }
    }

    fn warn_of_no_leader(&self) {
        let membership = self.raw.membership();
        if !membership.contains(self.raw.id()) {
            warn!(
                self.logger,
                "this node is not a member of its cluster, and hears no leader: add it through another node, or stop \
                 it";
                "membership" => %membership
            );
        } else if self.counters.messages == 0 {
            warn!(
                self.logger,
                "there is no leader, and no message from another node has arrived yet: check that the others are \
                 running, and that they have the right address of this one (if you use `TcpTransport` yourself, also \
                 that `attach` was called)";
                "membership" => %membership
            );
        } else {
            warn!(
                self.logger,
                "there is no leader, so commands are refused: check that a majority of the voters is running, and that \
                 they can reach each other"; "membership" => %membership
            );
        }
    }

    /// Counts an invalid message, and warns about it.
    pub(super) fn on_wrong_message(&mut self, error: &StepError) {
        self.counters.messages_rejected += 1;
        if self.alarms.wrong_messages.raise(self.time()) {
            warn!(self.logger, "ignored an invalid message: {error}; check that no two nodes have the same id or address"; "ignored" => self.counters.messages_rejected);
        }
    }

    /// Handles a snapshot that could not be made or saved.
    pub(super) fn on_snapshot_failed(&mut self, error: &dyn Display) {
        self.compaction.on_ended();
        self.counters.snapshots_failed += 1;
        if self.alarms.no_snapshots.raise(self.time()) {
            warn!(
                self.logger,
                "cannot make a snapshot, so the log keeps growing: {error}; unless the state is the problem, \
                 check whether the disk has room for one"
            );
        }
    }

    /// Warns that the log is compacted although a follower will need these entries after the snapshot that it is
    /// receiving.
    pub(super) fn warn_of_slow_snapshot(&mut self, follower: NodeId) {
        if self.alarms.slow_snapshots.raise(self.time()) {
            warn!(
                self.logger,
                "{follower} receives its snapshot more slowly than the log grows, and will need another one: raise \
                 `Options::catch_up_log_bytes`, or have clients write less until {follower} has caught up"
            );
        }
    }

    /// Ends the warning that no snapshots can be made.
    pub(super) fn on_snapshot_succeeded(&mut self) {
        if let Some(lasted) = self.alarms.no_snapshots.clear(self.time()) {
            info!(self.logger, # "resolved", "snapshots can be made again, after {lasted:.0?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use slog::{Drain, Logger, Never, OwnedKVList, Record, o};

    use super::*;
    use crate::{
        MemStorage,
        consensus::{Config, Entries, EntryId, Envelope, LogIndex, Message, Term},
        runtime::{Options, driver::writer::Writer, test_state_machine::Journal},
    };

    /// Collects what an operator sees: warnings, errors, and the messages that a problem is resolved.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<String>>>);

    impl Drain for Lines {
        type Ok = ();
        type Err = Never;

        fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
            let message = record.msg().to_string();
            if record.level() == slog::Level::Warning || message.contains("again") {
                self.0.lock().unwrap().push(message);
            }
            Ok(())
        }
    }

    struct Bench {
        driver: Driver,
        writer: Writer<MemStorage>,
        lines: Lines,
    }

    impl Bench {
        /// Node 1 in a cluster of these voters.
        fn new(voters: &[u64]) -> Self {
            let lines = Lines::default();
            let logger = Logger::root(lines.clone(), o!());
            let storage = MemStorage::with_voters(voters.iter().copied().map(NodeId));
            let config = Config::new(NodeId(1), 1);
            let (driver, writer, _applier) =
                Driver::open(config, Options::default(), Journal::default(), storage, logger).unwrap();
            Self { driver, writer, lines }
        }

        fn hear(&mut self, term: u64, message: Message) {
            let envelope = Envelope { from: NodeId(2), to: NodeId(1), term: Term(term), message };
            self.driver.on_message(envelope).unwrap();
        }

        /// Lets fifty seconds pass, and returns the logged messages.
        fn run(&mut self) -> Vec<String> {
            let mut outbox = Vec::new();
            for _ in 0..1000 {
                self.driver.on_tick();
                while self.driver.has_work() {
                    self.driver.run(&mut outbox).unwrap();
                    let report = self.writer.run(self.driver.take_write_jobs()).unwrap();
                    self.driver.on_written(report, &mut outbox);
                }
            }
            std::mem::take(&mut *self.lines.0.lock().unwrap())
        }
    }

    #[test]
    fn a_node_without_a_leader_says_what_to_do_and_rarely() {
        for (voters, advice) in
            [(&[1, 2, 3][..], "`attach` was called"), (&[2, 3][..], "add it through another node")]
        {
            let lines = Bench::new(voters).run();
            assert_eq!(lines.len(), 3, "{lines:?}");
            assert!(lines.iter().all(|line| line.contains(advice)), "{lines:?}");
        }
        assert_eq!(Bench::new(&[1]).run(), [""; 0], "it is alone, and leads");
    }

    #[test]
    fn a_node_that_turns_requests_away_says_so_rarely_and_once_when_it_keeps_up() {
        let mut bench = Bench::new(&[1]);
        let tick = |bench: &mut Bench, rejected_count| {
            bench.driver.counters.ticks += 1;
            bench.driver.tick_overload(rejected_count);
        };
        // For twenty seconds, one more message is dropped in each tick.
        (0..400).for_each(|rejected_count| tick(&mut bench, rejected_count));
        let lines = std::mem::take(&mut *bench.lines.0.lock().unwrap());
        assert!(lines.len() == 2 && lines[0].contains("has dropped 1 requests"), "{lines:?}");
        (0..2000).for_each(|_| tick(&mut bench, 399));
        let lines = std::mem::take(&mut *bench.lines.0.lock().unwrap());
        assert!(lines.len() == 1 && lines[0].contains("keeps up again"), "{lines:?}");
    }

    #[test]
    fn the_end_of_a_time_without_a_leader_is_told_once() {
        let mut bench = Bench::new(&[1, 2, 3]);
        bench.hear(1, Message::VoteResponse { granted: false, committed: None });
        let lines = bench.run();
        assert!(lines.len() == 3 && lines[0].contains("a majority of the voters"), "{lines:?}");
        let (previous, entries) = (EntryId::ZERO, Entries::EMPTY);
        bench.hear(100, Message::AppendRequest { previous, entries, commit: LogIndex(0) });
        let lines = bench.run();
        assert!(lines[0].starts_with("n2 leads, after 50s without a leader"), "{lines:?}");
        assert!(
            lines[1..].iter().all(|line| line.contains("there is no leader")),
            "n2 is silent again: {lines:?}"
        );
    }
}
