//! Replays each step of a user's state machine on a copy that went through a snapshot round trip.
//!
//! Data missing from a snapshot goes unnoticed until the snapshot is restored, and a random plan rarely
//! restores one at the right moment. The copy's hash maps also iterate in a different order, which exposes
//! any dependence on that order.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use quorate::{node::typed::internals::SHARED_DATA, state::Digest};

use super::{comparison::first_difference, input::Input};
use crate::{
    context::names,
    panics,
    typed::{AnyState, AnyTypedWorkload},
    violation::{BrokenGuarantee, Violation, ensure},
};

const COMPLETE_SNAPSHOTS: &str = "completeness of snapshots";

/// How many times a step is replayed to test whether it is deterministic. A small hash map has few possible
/// iteration orders, so a single replay could match by chance.
const REPETITIONS: usize = 20;

/// Checks that `state` still has the [full digest](AnyState::full_digest) that it had before a clone of it took a step.
pub(super) fn check_unchanged(state: &dyn AnyState, earlier: Option<&Digest>) -> Result<(), BrokenGuarantee> {
    ensure(state.full_digest().as_ref() == earlier, "independence of clones", || SHARED_DATA.to_owned())
}

/// A step that a replica has taken.
pub(crate) struct TakenStep<'a> {
    pub(crate) workload: &'a dyn AnyTypedWorkload,
    pub(crate) before: &'a dyn AnyState,
    pub(crate) input: Input<'a>,
    pub(crate) after: &'a dyn AnyState,
    pub(crate) reply: Option<&'a Bytes>,
}

/// A difference between a replica and its copy.
struct Disagreement {
    subject: String,
    in_replica: String,
    in_copy: String,
    /// The copy's reply digest, state digest and deadline. Replays are compared by these values, because
    /// equal results can be formatted as different strings.
    result: (Option<Digest>, Option<Digest>, Option<Duration>),
}

impl TakenStep<'_> {
    /// Checks that the step produces the same result when replayed on a state restored from a snapshot.
    pub(crate) fn check(&self) -> Result<(), BrokenGuarantee> {
        let Some(found) = self.repeat(|| self.before.restored()) else { return Ok(()) };
        let is_deterministic = (0..REPETITIONS).all(|_| {
            self.repeat(|| self.before.boxed_clone()).is_none()
                && self.repeat(|| self.before.restored()).is_some_and(|again| again.result == found.result)
        });
        let Disagreement { subject, in_replica, in_copy, .. } = found;
        let server = names::current_server();
        if is_deterministic {
            let message = format!(
                "something is missing from snapshots, such as a field with `#[serde(skip)]`: {subject} is \
                 {in_replica} on {server}, but {in_copy} after a restore from a snapshot"
            );
            return Err(BrokenGuarantee::new(COMPLETE_SNAPSHOTS, message));
        }
        let message = format!(
            "results must depend only on the state and the command, and not on the order of a `HashMap`, a clock \
             or random numbers: {subject} is {in_replica} on {server}, but {in_copy} in an equal state"
        );
        Err(BrokenGuarantee::new(Violation::DETERMINISM, message))
    }

    /// Replays the step on a copy of the state. Returns how the result differs from the replica's, if it does.
    fn repeat(&self, copy: impl FnOnce() -> Box<dyn AnyState>) -> Option<Disagreement> {
        let compared = catch_unwind(AssertUnwindSafe(|| {
            let mut copy = copy();
            let reply = self.input.give_to(&mut *copy);
            self.compare(&*copy, reply.as_ref())
        }));
        compared.unwrap_or_else(|_| {
            Some(Disagreement {
                subject: self.input.describe(self.workload),
                in_replica: "handled".to_owned(),
                in_copy: format!("panics ({})", panics::take().unwrap_or_default()),
                result: (None, None, None),
            })
        })
    }

    fn compare(&self, copy: &dyn AnyState, reply: Option<&Bytes>) -> Option<Disagreement> {
        let workload = self.workload;
        let step = || self.input.describe(workload);
        let digest =
            |reply: Option<&Bytes>| reply.and_then(|reply| self.input.output_digest(workload, reply));
        let (subject, in_replica, in_copy) = if self.reply != reply && digest(self.reply) != digest(reply) {
            let text = |reply: Option<&Bytes>| {
                reply.map_or("absent".to_owned(), |it| self.input.output_text(workload, it))
            };
            (format!("the reply to {}", step()), text(self.reply), text(reply))
        } else if self.after.digest() != copy.digest() {
            match first_difference(&self.after.encode(), &copy.encode()) {
                Some((path, one, other)) => (format!("after {}, `{path}`", step()), one, other),
                None => (format!("after {}, the digest", step()), "one".to_owned(), "another".to_owned()),
            }
        } else if self.after.time_until_deadline() != copy.time_until_deadline() {
            let [one, other] = [self.after, copy].map(|state| format!("{:?}", state.time_until_deadline()));
            (format!("after {}, `time_until_deadline`", step()), one, other)
        } else {
            let error = workload.check(copy.as_any()).err()?;
            ("the workload's invariant".to_owned(), "kept".to_owned(), format!("violated ({error})"))
        };
        let result = (digest(reply), copy.digest(), copy.time_until_deadline());
        Some(Disagreement { subject, in_replica, in_copy, result })
    }
}
