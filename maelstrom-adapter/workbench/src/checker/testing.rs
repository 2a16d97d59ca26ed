//! Helpers for building short histories in checker tests.

use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, UnknownReason},
};

/// One second in nanoseconds. Operation *n* starts at second *n*.
const SECOND: u64 = 1_000_000_000;

pub(super) fn names() -> Names {
    Names::numbered(3)
}

/// Returns an operation that takes half a second. `number` determines the client and the node.
fn operation<Q, A>(number: u32, request: Q, outcome: Outcome<A>) -> Operation<Q, A> {
    let call = u64::from(number) * SECOND;
    let end = call + SECOND / 2;
    Operation {
        client: number,
        row: number % 3,
        node: number % 3,
        call,
        end,
        is_final: false,
        request,
        outcome,
    }
}

pub(super) fn ok<Q, A>(number: u32, request: Q, answer: A) -> Operation<Q, A> {
    operation(number, request, Outcome::Ok(answer))
}

pub(super) fn failed<Q, A>(number: u32, request: Q) -> Operation<Q, A> {
    operation(number, request, Outcome::Failed(11))
}

pub(super) fn unknown<Q, A>(number: u32, request: Q) -> Operation<Q, A> {
    operation(number, request, Outcome::Unknown(UnknownReason::TimedOut))
}

/// Marks an operation as a final request.
pub(super) fn at_the_end<Q, A>(operation: Operation<Q, A>) -> Operation<Q, A> {
    Operation { is_final: true, ..operation }
}

/// Returns the summaries of all problems.
pub(super) fn problems(findings: &Findings) -> Vec<&str> {
    findings.problems.iter().map(|problem| problem.summary.as_str()).collect()
}
