//! Checks a group's replies against each other and against the final state.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate::GroupId;

use crate::{
    commands::View,
    violation::{BrokenGuarantee, Violation, ensure},
};

pub(crate) const LINEARIZABILITY: &str = "linearizability";
pub(crate) const MONOTONIC_READS: &str = "monotonic reads";
pub(crate) const LOG_TIME: &str = "log time accuracy";
pub const ORDER: &str = "order of a handle's requests";
const EXACTLY_ONCE: &str = "exactly-once execution";
const DURABILITY: &str = "durability of acknowledged commands";

/// Log time is rounded down to a multiple of this duration.
const RESOLUTION: Duration = Duration::from_millis(1);

/// The position of each applied command, keyed by command number.
pub(crate) type Positions = BTreeMap<u64, u64>;

/// The log time at which a command was applied, and the real times of its request and reply.
#[derive(Clone, Copy, Debug)]
pub struct TimeSample {
    pub(crate) time: Duration,
    pub(crate) sent: Duration,
    pub(crate) answered: Duration,
}

/// The client-observed history of one group.
#[derive(Clone, Default)]
pub struct History {
    /// The group's [first command](View::origin), once a linearizable request has returned it.
    pub origin: Option<u64>,
    /// The highest position that any client has seen. A linearizable request that starts now must see at
    /// least this position.
    pub latest: u64,
    /// The digest at each position that was seen.
    digests: BTreeMap<u64, u64>,
    /// The position of each acknowledged command, keyed by command number.
    acknowledged: BTreeMap<u64, u64>,
    time_samples: Vec<TimeSample>,
    /// The commands that must never be applied, because they were rejected or sent to an earlier cluster.
    pub rejected: BTreeSet<u64>,
    /// The commands of each handle, in the order in which their submissions ended.
    pub(crate) submissions: BTreeMap<u64, Vec<Submission>>,
    pub(crate) ordered_reads: Vec<OrderedRead>,
}

/// A command that was passed to a handle.
#[derive(Clone, Copy)]
pub(crate) struct Submission {
    pub(crate) number: u64,
    /// How many of the handle's submissions had ended when this one began. Several threads may submit at once.
    pub(crate) earlier: usize,
}

/// A successful read on an ordered handle.
#[derive(Clone, Copy)]
pub(crate) struct OrderedRead {
    pub(crate) handle: u64,
    /// How many of the handle's submissions had ended when the read began.
    pub(crate) earlier: usize,
    /// The number of commands that the read saw.
    pub(crate) position: u64,
}

/// Checks that no command of a handle was applied before one that was submitted earlier.
fn check_order(submissions: &[Submission], positions: &Positions) -> Result<(), BrokenGuarantee> {
    // The position and number of the last applied command in each prefix of `submissions`.
    let mut latest = vec![None];
    for Submission { number, earlier } in submissions {
        let applied = positions.get(number).map(|position| (*position, *number));
        if let (Some((position, _)), Some((other_position, other))) = (applied, latest[*earlier]) {
            ensure(position > other_position, ORDER, || {
                format!("command {number} was submitted after command {other}, but applied before it")
            })?;
        }
        latest.push(applied.max(latest[latest.len() - 1]));
    }
    Ok(())
}

/// Returns an error if the state machine detected a violation of its contract.
pub fn check_rules(view: &View) -> Result<(), BrokenGuarantee> {
    match &view.broken_rule {
        Some(rule) => Err(BrokenGuarantee::new(EXACTLY_ONCE, rule)),
        None => Ok(()),
    }
}

/// Checks that group `id` ignored any initial state that was passed to `start` after the group's creation.
pub(crate) fn check_initial_state(view: &View, id: Option<GroupId>) -> Result<(), BrokenGuarantee> {
    ensure(id.is_none() || view.ignored_by != id, "permanence of the initial state", || {
        format!(
            "the state after {} commands began with a `start` argument from after the group's creation",
            view.position
        )
    })
}

impl History {
    /// Checks the reply to a linearizable request, which must reflect at least `least` commands.
    pub fn on_linearizable(&mut self, view: &View, least: u64) -> Result<(), BrokenGuarantee> {
        ensure(view.position >= least, LINEARIZABILITY, || {
            format!("the reply reflects {} commands, expected at least {least}", view.position)
        })?;
        self.origin = self.origin.or(view.origin);
        ensure(view.origin.is_none() || view.origin == self.origin, LINEARIZABILITY, || {
            format!("the first command is {:?} in this reply but {:?} in another", view.origin, self.origin)
        })?;
        self.on_view(view)
    }

    /// Checks that a possibly stale view has the same digest as earlier views at its position.
    pub(crate) fn on_view(&mut self, view: &View) -> Result<(), BrokenGuarantee> {
        // A stale replica may still belong to an earlier group with the same name.
        if view.origin.is_none() || view.origin != self.origin {
            return Ok(());
        }
        self.latest = self.latest.max(view.position);
        let known = *self.digests.entry(view.position).or_insert(view.digest);
        ensure(known == view.digest, Violation::EQUAL_STATES, || {
            format!("two replicas have different states after {} commands", view.position)
        })
    }

    /// Records that a command was acknowledged with this reply.
    pub fn on_acknowledged(&mut self, number: u64, view: &View) {
        self.acknowledged.insert(number, view.position);
    }

    /// Checks that log time has not run faster than real time between this command and any other. Otherwise
    /// leases would expire early.
    pub(crate) fn on_time_sample(&mut self, new: TimeSample) -> Result<(), BrokenGuarantee> {
        for known in &self.time_samples {
            let (earlier, later) = if known.time < new.time { (known, &new) } else { (&new, known) };
            let is_ahead = later.time > earlier.time
                && later.time - earlier.time + earlier.sent > later.answered + RESOLUTION;
            ensure(!is_ahead, LOG_TIME, || {
                format!("log time ran faster than real time between {earlier:?} and {later:?}")
            })?;
        }
        self.time_samples.push(new);
        Ok(())
    }

    /// Returns the history of a new cluster that must contain the first `position` commands, but may have
    /// lost later ones.
    pub fn truncated(&self, position: u64) -> Self {
        let mut kept = self.clone();
        kept.latest = position;
        kept.origin = if position > 0 { self.origin } else { None };
        kept.digests.retain(|at, _| *at <= position);
        kept.acknowledged.retain(|_, at| *at <= position);
        // A surviving server's log may contain a command that a later leader had replaced.
        kept.rejected.clear();
        kept.time_samples.clear();
        kept.ordered_reads.clear();
        kept
    }

    /// Checks that a fully caught-up replica has every acknowledged command and no rejected one, in order.
    pub fn check_end(&self, positions: &Positions) -> Result<(), BrokenGuarantee> {
        for (number, position) in &self.acknowledged {
            let found = positions.get(number);
            ensure(found == Some(position), DURABILITY, || {
                format!("command {number} was acknowledged at position {position}, but is at {found:?}")
            })?;
        }
        for number in &self.rejected {
            ensure(!positions.contains_key(number), EXACTLY_ONCE, || {
                format!("command {number} was applied although it was rejected or sent to another cluster")
            })?;
        }
        self.submissions.values().try_for_each(|submissions| check_order(submissions, positions))?;
        self.ordered_reads.iter().try_for_each(|read| self.check_ordered_read(read, positions))
    }

    /// Checks that each earlier command of the handle was applied before the read or never, whatever its outcome.
    fn check_ordered_read(&self, read: &OrderedRead, positions: &Positions) -> Result<(), BrokenGuarantee> {
        let submissions = self.submissions.get(&read.handle).into_iter().flatten();
        for Submission { number, .. } in submissions.take(read.earlier) {
            let Some(&position) = positions.get(number) else { continue };
            ensure(position <= read.position, ORDER, || {
                format!(
                    "command {number} was applied at position {position}, after a later read of its ordered handle \
                     saw only {} commands",
                    read.position
                )
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(position: u64, digest: u64) -> View {
        View { origin: Some(1), position, digest, ..View::default() }
    }

    fn broken(result: Result<(), BrokenGuarantee>) -> Option<&'static str> {
        result.err().map(|broken| broken.guarantee)
    }

    #[test]
    fn each_wrong_reply_violates_its_guarantee() {
        let mut history = History::default();
        history.on_linearizable(&view(2, 20), 0).unwrap();
        history.on_acknowledged(7, &view(2, 20));
        assert_eq!(broken(history.on_linearizable(&view(1, 10), history.latest)), Some(LINEARIZABILITY));
        assert_eq!(broken(history.on_view(&view(2, 21))), Some(Violation::EQUAL_STATES));

        let mut positions = Positions::new();
        assert_eq!(broken(history.check_end(&positions)), Some(DURABILITY));
        assert_eq!(broken(history.truncated(1).check_end(&positions)), None);
        positions.extend([(7, 2), (8, 3)]);
        assert_eq!(broken(history.check_end(&positions)), None);
        let submitted =
            |earlier| vec![Submission { number: 8, earlier: 0 }, Submission { number: 7, earlier }];
        history.submissions.insert(1, submitted(1));
        assert_eq!(broken(history.check_end(&positions)), Some(ORDER));
        history.submissions.insert(1, submitted(0));
        assert_eq!(broken(history.check_end(&positions)), None);
        let read = |earlier| vec![OrderedRead { handle: 1, earlier, position: 2 }];
        history.ordered_reads = read(1);
        assert_eq!(broken(history.check_end(&positions)), Some(ORDER));
        history.ordered_reads = read(0);
        assert_eq!(broken(history.check_end(&positions)), None);
        history.rejected.insert(8);
        assert_eq!(broken(history.check_end(&positions)), Some(EXACTLY_ONCE));
    }
}
