//! The history of a run, as its clients saw it. The checkers use nothing else.

/// An operation, as its client saw it. `Q` is the type of the request, and `A` that of the answer. Every
/// workload has its own types.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation<Q, A> {
    /// The client. It has one request at a time. After an [unknown](Outcome::Unknown) outcome it sends no
    /// more requests, and a new client replaces it.
    pub client: u32,
    /// The row of the client in the timeline. A new client gets the row of the one that it replaces.
    pub row: u32,
    /// The node that received the request. `n0` is 0.
    pub node: u32,
    /// When the request was sent, in nanoseconds since the start of the run.
    pub call: u64,
    /// When the outcome was known or the client gave up, in nanoseconds since the start of the run.
    pub end: u64,
    /// Whether this was a final request, after all faults had ended and the nodes had had time to recover.
    pub is_final: bool,
    /// The request.
    pub request: Q,
    /// The outcome.
    pub outcome: Outcome<A>,
}

/// The outcome of an operation.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome<A> {
    /// It succeeded with this answer.
    Ok(A),
    /// It definitely had no effect. The node has answered with an error that has this code.
    Failed(i64),
    /// It may have had an effect, may have one later, or may never have one.
    Unknown(UnknownReason),
}

/// Why the outcome of an operation is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownReason {
    /// The node answered with this indefinite error.
    Error(i64),
    /// There was no answer in time.
    TimedOut,
    /// The node was killed before it answered.
    NodeKilled,
}

/// Returns whether an error means that the operation definitely had no effect (Maelstrom, doc/protocol.md).
pub(crate) fn is_definite(code: i64) -> bool {
    matches!(code, 1 | 10 | 11 | 12 | 14 | 20 | 21 | 22 | 30)
}

/// The error code for a key that does not exist.
pub(crate) const KEY_DOES_NOT_EXIST: i64 = 20;

/// The error code for a compare-and-swap that found another value.
pub(crate) const PRECONDITION_FAILED: i64 = 22;

impl<A> Outcome<A> {
    /// Converts the answer.
    pub(crate) fn map<B>(&self, answer: impl FnOnce(&A) -> B) -> Outcome<B> {
        match self {
            Self::Ok(reply) => Outcome::Ok(answer(reply)),
            Self::Failed(code) => Outcome::Failed(*code),
            Self::Unknown(doubt) => Outcome::Unknown(*doubt),
        }
    }

    /// Returns whether the node did what it was asked for: the operation succeeded, or its own condition was
    /// not met.
    pub(crate) fn is_served(&self) -> bool {
        matches!(self, Self::Ok(_) | Self::Failed(KEY_DOES_NOT_EXIST | PRECONDITION_FAILED))
    }
}

impl<Q, A> Operation<Q, A> {
    /// Converts the request and the answer.
    pub(crate) fn map<R, B>(
        &self,
        request: impl FnOnce(&Q) -> R,
        answer: impl FnOnce(&A) -> B,
    ) -> Operation<R, B> {
        Operation {
            client: self.client,
            row: self.row,
            node: self.node,
            call: self.call,
            end: self.end,
            is_final: self.is_final,
            request: request(&self.request),
            outcome: self.outcome.map(answer),
        }
    }

    /// Returns the answer, if the operation succeeded.
    pub fn answer(&self) -> Option<&A> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            Outcome::Failed(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Returns whether the operation may have had an effect: it succeeded, or its outcome is unknown.
    pub fn may_have_happened(&self) -> bool {
        !matches!(self.outcome, Outcome::Failed(_))
    }
}

/// The result of a checker.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Findings {
    /// What violates the guarantees of the workload, beginning with the worst. A valid run has no problems.
    pub problems: Vec<Problem>,
    /// Other useful information, such as how long a broadcast took. Each is a line of the report.
    pub remarks: Vec<String>,
}

/// Answers that a correct system would not have given.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Problem {
    /// The problem in one line, such as `key 3 is not linearizable`.
    pub summary: String,
    /// The operations that show the problem, and why they contradict each other. This may have many lines.
    pub explanation: String,
    /// The positions of these operations in the history. The timeline marks them.
    pub operations: Vec<usize>,
}
