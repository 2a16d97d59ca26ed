//! The history of a run as observed by its clients. This is the checkers' only input.

/// An operation as observed by its client. `Q` and `A` are the workload's request and response types.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation<Q, A> {
    /// The client number. A client has at most one request in flight, and is replaced by a new client after
    /// an [unknown](Outcome::Unknown) outcome, or after any error in the `g-set` and counter workloads.
    pub client: u32,
    /// The client's row in the timeline. A replacement client inherits its predecessor's row.
    pub row: u32,
    /// The zero-based index of the node that received the request.
    pub node: u32,
    /// When the request was sent, in nanoseconds since the start of the run.
    pub call: u64,
    /// When the operation completed or the client gave up, in nanoseconds since the start of the run.
    pub end: u64,
    /// Whether this is a final request, sent after all faults healed and the recovery period elapsed.
    pub is_final: bool,
    /// The request.
    pub request: Q,
    /// The outcome.
    pub outcome: Outcome<A>,
}

/// The outcome of an operation.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome<A> {
    /// The operation succeeded with this response.
    Ok(A),
    /// The operation failed with this error code and definitely had no effect.
    Failed(i64),
    /// The operation may or may not have taken effect, and may still take effect later.
    Unknown(UnknownReason),
}

/// Why the outcome of an operation is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownReason {
    /// The node responded with this indefinite error code.
    Error(i64),
    /// The request timed out.
    TimedOut,
    /// The node was killed before it responded.
    NodeKilled,
}

/// Returns whether an error means that the operation definitely had no effect (Maelstrom, doc/protocol.md).
pub(crate) fn is_definite(code: i64) -> bool {
    matches!(code, 1 | 10 | 11 | 12 | 14 | 20 | 21 | 22 | 30)
}

/// The error code for a key that does not exist.
pub(crate) const KEY_DOES_NOT_EXIST: i64 = 20;

/// The error code for a compare-and-swap that did not find the expected value.
pub(crate) const PRECONDITION_FAILED: i64 = 22;

impl<A> Outcome<A> {
    /// Maps the response.
    pub(crate) fn map<B>(&self, answer: impl FnOnce(&A) -> B) -> Outcome<B> {
        match self {
            Self::Ok(reply) => Outcome::Ok(answer(reply)),
            Self::Failed(code) => Outcome::Failed(*code),
            Self::Unknown(doubt) => Outcome::Unknown(*doubt),
        }
    }

    /// Returns whether the node served the request: it succeeded, or failed only because its precondition was
    /// not met.
    pub(crate) fn is_served(&self) -> bool {
        matches!(self, Self::Ok(_) | Self::Failed(KEY_DOES_NOT_EXIST | PRECONDITION_FAILED))
    }
}

impl<Q, A> Operation<Q, A> {
    /// Maps the request and the response.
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

    /// Returns the response if the operation succeeded.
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
    /// Violations of the workload's guarantees, most severe first. Empty for a valid run.
    pub problems: Vec<Problem>,
    /// Additional report lines, such as broadcast latency.
    pub remarks: Vec<String>,
}

/// A correctness violation found by a checker.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Problem {
    /// A one-line summary, such as `key 3 is not linearizable`.
    pub summary: String,
    /// The offending operations and why they conflict. May span several lines.
    pub explanation: String,
    /// History indices of the offending operations, which the timeline highlights.
    pub operations: Vec<usize>,
}
