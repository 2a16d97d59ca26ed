//! Decides when a transport warns its operator.

use std::{collections::BTreeMap, time::Duration};

use super::{deadline::Stopwatch, statistics::ConnectionRefusal};
use crate::{consensus::NodeId, env::sync::Mutex, util::alarm::Alarm};

/// How long a peer may be unreachable, or refused, before there is a warning. Before that, one of the two nodes may
/// just be starting.
const ABSENCE: Duration = Duration::from_secs(5);

/// How long a starting program may take to attach the node and to set the addresses of all peers.
const STARTING: Duration = Duration::from_secs(1);

/// Beyond this number of alarms, there are no more for single nodes. Unknown callers could claim any number of node
/// ids, and each would need an alarm.
const PROBLEMS_MAX: usize = 256;

/// A problem that an operator has to solve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Problem {
    /// This node cannot connect to the peer. Contains the reason.
    Disconnected(ConnectionRefusal),
    /// A snapshot cannot be sent to the peer.
    Snapshot,
    /// A message is larger than the peer accepts.
    TooLarge,
    /// There are messages for a node whose address is not known.
    Unaddressed(NodeId),
    /// Messages arrive, but no node is attached.
    Unattached,
    /// Connections cannot be accepted.
    Listening,
    /// Incoming connections are refused. Contains the reason.
    Caller(ConnectionRefusal),
    /// The data on an incoming connection is not valid.
    Malformed,
}

impl Problem {
    /// Returns how long the problem must last before there is a warning.
    const fn timeout(self) -> Duration {
        match self {
            Self::Disconnected(
                ConnectionRefusal::Unanswered
                | ConnectionRefusal::Broken
                | ConnectionRefusal::Silent
                | ConnectionRefusal::NotReady,
            )
            | Self::Caller(
                ConnectionRefusal::Broken | ConnectionRefusal::Silent | ConnectionRefusal::NotReady,
            ) => ABSENCE,
            Self::Unaddressed(_) | Self::Unattached => STARTING,
            Self::Disconnected(_)
            | Self::Snapshot
            | Self::TooLarge
            | Self::Listening
            | Self::Caller(_)
            | Self::Malformed => Duration::ZERO,
        }
    }
}

/// The alarms, one for each kind of trouble that has occurred. All threads of the transport share them.
pub(super) struct Alarms {
    since: Stopwatch,
    alarms: Mutex<BTreeMap<Problem, Alarm>>,
}

impl Alarms {
    pub(super) fn new() -> Self {
        Self { since: Stopwatch::start(), alarms: Mutex::default() }
    }

    /// Records that the trouble still lasts, or that it has occurred again. Returns whether the caller should log a
    /// warning now.
    pub(super) fn raise(&self, problem: Problem) -> bool {
        let now = self.since.elapsed();
        let mut alarms = self.alarms.lock();
        let is_of_a_node = matches!(problem, Problem::Unaddressed(_));
        if is_of_a_node && alarms.len() >= PROBLEMS_MAX && !alarms.contains_key(&problem) {
            return false;
        }
        alarms.entry(problem).or_insert_with(|| Alarm::after(problem.timeout())).raise(now)
    }

    /// Turns off the warnings about this trouble, because the program has caused it on purpose.
    pub(super) fn mute(&self, problem: Problem) {
        self.alarms.lock().insert(problem, Alarm::after(Duration::MAX));
    }

    /// Ends the troubles that `is_meant` selects, if they have not occurred for a minute. Returns whether there was a
    /// warning about one of them, so that the caller can log that it is over.
    pub(super) fn clear_quiet(&self, is_meant: impl Fn(Problem) -> bool) -> bool {
        let now = self.since.elapsed();
        let mut alarms = self.alarms.lock();
        let meant = alarms.iter_mut().filter(|(problem, _)| is_meant(**problem));
        meant.filter_map(|(_, alarm)| alarm.clear_if_quiet(now)).count() > 0
    }

    /// Ends the troubles that `is_over` selects. If there was a warning about one of them, returns how long it has
    /// lasted, so that the caller can log that it is over.
    pub(super) fn clear(&self, is_over: impl Fn(Problem) -> bool) -> Option<Duration> {
        let now = self.since.elapsed();
        let mut alarms = self.alarms.lock();
        let over = alarms.iter_mut().filter(|(problem, _)| is_over(**problem));
        over.filter_map(|(_, alarm)| alarm.clear(now)).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trouble_has_an_alarm_of_its_own_and_strangers_cannot_make_more_and_more() {
        let alarms = Alarms::new();
        let refused = Problem::Disconnected(ConnectionRefusal::Cluster);
        assert!(!alarms.raise(Problem::Disconnected(ConnectionRefusal::Unanswered)), "it may be starting");
        assert!(alarms.raise(refused) && !alarms.raise(refused));
        assert!(alarms.raise(Problem::Disconnected(ConnectionRefusal::Incarnation)), "that is news");
        assert!(alarms.clear(|problem| matches!(problem, Problem::Disconnected(_))).is_some());
        assert_eq!(alarms.clear(|_| true), None);
        alarms.mute(refused);
        assert!(!alarms.raise(refused));
        for node in 0..1000 {
            alarms.raise(Problem::Unaddressed(NodeId(node)));
        }
        assert_eq!(alarms.alarms.lock().len(), PROBLEMS_MAX);
        assert!(alarms.raise(Problem::Listening), "other kinds of trouble are still reported");
    }
}
