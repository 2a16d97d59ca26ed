//! `g-counter` and `pn-counter`: a counter shared by all nodes. `g-counter` is grow-only.

use std::ops::Range;

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};

use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation},
};

/// A client request.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Adds a number to the counter.
    Add {
        /// The amount to add. Can be negative only in `pn-counter`.
        delta: i64,
    },
    /// Reads the counter.
    Read,
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The node accepted the addition and may apply it later.
    AddOk {},
    /// The result of a read.
    ReadOk {
        /// The counter's value.
        value: i64,
    },
}

/// Generates an even mix of additions and reads, followed by one final read per client.
pub(crate) struct Counter {
    random: Pcg64Mcg,
    /// The range from which deltas are drawn.
    deltas: Range<i64>,
}

impl Counter {
    pub(crate) fn new(deltas: Range<i64>, random: Pcg64Mcg) -> Self {
        Self { random, deltas }
    }
}

impl super::Workload for Counter {
    type Request = Request;
    type Reply = Reply;

    const HAS_FINAL_READS: bool = true;

    fn next(&mut self, _row: usize) -> Request {
        if self.random.random_bool(0.5) {
            return Request::Read;
        }
        Request::Add { delta: self.random.random_range(self.deltas.clone()) }
    }

    fn last(&mut self, _row: usize, answers: usize) -> Option<Request> {
        (answers == 0).then_some(Request::Read)
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        checker::counter::check(history, names)
    }
}
