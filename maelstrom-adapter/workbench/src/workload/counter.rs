//! `g-counter` and `pn-counter`: a counter that all nodes share. In `g-counter`, it only grows.

use std::ops::Range;

use rand::Rng as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};

use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation},
};

/// The requests of clients.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Adds a number to the counter.
    Add {
        /// The number. It can only be negative in `pn-counter`.
        delta: i64,
    },
    /// Reads the counter.
    Read,
}

/// The replies of nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The number was added, or will be.
    AddOk {},
    /// The counter.
    ReadOk {
        /// Its value.
        value: i64,
    },
}

/// The requests of the clients. Half of them add, and half of them read. At the end, each client reads once
/// more.
pub(crate) struct Counter {
    random: Pcg64Mcg,
    /// The range of numbers that are added.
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
