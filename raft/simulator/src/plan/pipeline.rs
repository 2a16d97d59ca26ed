//! A client that pipelines many requests before waiting for any reply.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Fault, serde_micros};

/// The parameters of an [`Action::Pipeline`](super::Action::Pipeline).
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pipeline {
    /// The kind of requests to send.
    pub requests: PipelineRequests,
    /// The number of requests.
    pub count: usize,
    /// How the client waits for the replies.
    pub waiting: Waiting,
    /// The network latency during the action, or zero to leave it unchanged. Low latency would hide an extra
    /// round trip per request.
    #[serde(with = "serde_micros")]
    pub latency: Duration,
    /// The fault to inject into the leader right after the requests are sent.
    pub fault: Option<Fault>,
    /// A read that the same client sends before the pipeline, and that hangs on the leader. Overrides
    /// `fault`, and requires three voters.
    pub hung_read: Option<HungRead>,
}

/// The kind of requests in a [`Pipeline`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PipelineRequests {
    /// Commands.
    Commands,
    /// Linearizable queries.
    Queries,
    /// Linearizable queries that take a few milliseconds each.
    ExpensiveQueries,
    /// Queries that any replica can answer.
    SequentialQueries,
    /// Watches, which all wait for one change.
    Watches,
    /// All other kinds, interleaved.
    Mixed,
}

/// How a client waits for its pipelined requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Waiting {
    /// Waits for each request in order.
    InTurn,
    /// Polls all requests concurrently as futures.
    Together,
    /// Splits the requests among several waiting threads.
    Threads,
    /// Waits for each request in order, but only after the fault is healed.
    Late,
}

/// A read that never completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HungRead {
    /// A query in a batch.
    Query,
    /// A watch that hangs when it is reevaluated after a change.
    Watch,
}

impl PipelineRequests {
    /// Returns the kind of the pipeline's request at index `number`. `Mixed` cycles through the other kinds.
    pub const fn at(self, number: usize) -> Self {
        const KINDS: [PipelineRequests; 5] = {
            use PipelineRequests::{Commands, ExpensiveQueries, Queries, SequentialQueries, Watches};
            [Commands, Queries, ExpensiveQueries, SequentialQueries, Watches]
        };
        if matches!(self, Self::Mixed) { KINDS[number % KINDS.len()] } else { self }
    }
}

impl fmt::Display for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} requests ({:?}, awaited {:?}", self.count, self.requests, self.waiting)?;
        match (self.hung_read, self.fault) {
            (Some(read), _) => write!(f, ", after a {read:?} that hangs)"),
            (None, Some(fault)) => write!(f, ", with {fault:?} on the leader)"),
            (None, None) => f.write_str(")"),
        }
    }
}
