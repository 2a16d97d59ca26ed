//! A program that sends many requests before it waits for the first one.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Fault, serde_micros};

/// What the program of an [`Action::Pipeline`](super::Action::Pipeline) sends, and how it waits.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pipeline {
    /// The kind of its requests.
    pub requests: PipelineRequests,
    /// Their number.
    pub count: usize,
    /// How it waits for them.
    pub waiting: Waiting,
    /// The delay of all messages meanwhile, unless it is zero. With a short one, a round trip for each
    /// request would go unnoticed.
    #[serde(with = "serde_micros")]
    pub latency: Duration,
    /// What happens to the leader right after they were sent.
    pub fault: Option<Fault>,
    /// An earlier read of the program that hangs on the leader, instead of the fault. That needs three
    /// voters.
    pub hung_read: Option<HungRead>,
}

/// The kind of the requests in a [`Pipeline`].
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
    /// All of these in turn.
    Mixed,
}

/// How a program waits for the requests that it has sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Waiting {
    /// For one after the other.
    InTurn,
    /// It polls all of them as futures.
    Together,
    /// Several threads wait for some of them each.
    Threads,
    /// For one after the other, but only when the fault has ended.
    Late,
}

/// A read that never ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HungRead {
    /// A query in a batch.
    Query,
    /// A watch, when it is checked after a change.
    Watch,
}

impl PipelineRequests {
    /// Returns the kind of the request with this number.
    pub(crate) const fn at(self, number: usize) -> Self {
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
