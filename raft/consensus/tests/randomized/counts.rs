//! Coverage counters, which verify that the runs exercise every scenario.

use std::{collections::BTreeMap, fmt};

/// How often each of [`Counts::ALL`] happened.
#[derive(Default)]
pub(crate) struct Counts {
    counted: BTreeMap<&'static str, u64>,
}

impl Counts {
    /// All counted events. Each must occur at least once.
    const ALL: [&str; 87] = [
        "elections",
        "leaders",
        "entries committed",
        "snapshots installed",
        "messages lost",
        "messages doubled",
        "messages to forgotten addresses",
        "stray messages",
        "second leaders refused",
        "reports delayed",
        "reports of writes repeated or out of order",
        "reports of entries repeated or out of order",
        "acknowledgements left to the next Ready",
        "snapshots created by the core",
        "snapshots of an earlier state",
        "snapshots of an earlier membership",
        "turns that end after one Ready",
        "pipelined nodes that switch to advance",
        "commands committed with a context",
        "restarts: empty, no snapshot",
        "restarts: empty, the core hands out the snapshot",
        "restarts: the driver restores the snapshot",
        "restarts: whole state, no snapshot",
        "restarts: whole state, with a snapshot",
        "restarts: earlier state, no snapshot",
        "restarts: earlier state, before the snapshot",
        "restarts: earlier state, at or after the snapshot",
        "restarts with no entries kept before the snapshot",
        "restarts with entries kept before the snapshot",
        "restarts that find the membership in the log",
        "such restarts of a node that began empty",
        "such restarts of a spare",
        "crashes",
        "crashes in a joint configuration",
        "links cut",
        "pauses",
        "clocks held back by the bound",
        "changes at once",
        "changes: auto",
        "changes: implicit",
        "changes: explicit",
        "joint configurations entered",
        "joint configurations left by the leader",
        "joint configurations left on request",
        "voters added",
        "voters removed",
        "voters demoted",
        "learners added",
        "learners promoted",
        "learners removed",
        "former members added again",
        "leaders removed",
        "leaders removed after the faults",
        "spares added",
        "uninitialized nodes added",
        "leaders that began with empty storage",
        "snapshots in a joint configuration",
        "changes refused: not leader",
        "changes refused: in flight",
        "changes refused: term not committed",
        "changes refused: transferring",
        "changes refused: no sense",
        "leaders elected with a change in the log",
        "removed nodes that stood for election",
        "transfers begun",
        "transfers asked for by a follower",
        "transfers: done",
        "transfers: timed out",
        "transfers: not voter",
        "transfers: other leader",
        "transfers: cancelled",
        "transfers refused",
        "proposals held back by a transfer",
        "campaigns called for",
        "leaders told to step down",
        "leaders that stepped down with a change to apply",
        "leaders forgotten",
        "running leaders reported as down",
        "reads on a leader",
        "reads on a follower",
        "reads on a learner",
        "reads by a lease",
        "reads for want of a lease",
        "reads lost",
        "forwards appended",
        "forwards refused",
        "forwards unknown",
    ];

    /// Records one occurrence of an event.
    pub(crate) fn count(&mut self, what: &'static str) {
        debug_assert!(Self::ALL.contains(&what), "{what} is not among what must happen");
        *self.counted.entry(what).or_default() += 1;
    }

    /// Adds what happened in another run.
    pub(crate) fn add(&mut self, other: &Self) {
        other.counted.iter().for_each(|(what, times)| *self.counted.entry(what).or_default() += times);
    }

    /// Returns the events that never occurred.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        Self::ALL.into_iter().filter(|what| !self.counted.contains_key(what)).collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for what in Self::ALL {
            let times = self.counted.get(what).copied().unwrap_or_default();
            writeln!(f, "{times:>12}  {what}")?;
        }
        Ok(())
    }
}
