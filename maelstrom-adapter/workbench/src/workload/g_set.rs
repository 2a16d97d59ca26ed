//! `g-set`: a grow-only set.

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};

use crate::{
    checker::sets,
    cluster::node_names::Names,
    history::{Findings, Operation},
};

/// A client request.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Adds a unique element.
    Add {
        /// The element.
        element: u32,
    },
    /// Reads the whole set.
    Read,
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The node accepted the element and may add it later.
    AddOk {},
    /// The result of a read.
    ReadOk {
        /// The set's elements, in any order.
        #[serde(deserialize_with = "super::list_or_null")]
        value: Vec<u32>,
    },
}

/// Generates an even mix of additions and reads, followed by one final read per client.
pub(crate) struct GSet {
    random: Pcg64Mcg,
    next_element: u32,
}

impl GSet {
    pub(crate) fn new(random: Pcg64Mcg) -> Self {
        Self { random, next_element: 0 }
    }
}

impl super::Workload for GSet {
    type Request = Request;
    type Reply = Reply;

    const HAS_FINAL_READS: bool = true;

    fn next(&mut self, _row: usize) -> Request {
        if self.random.random_bool(0.5) {
            return Request::Read;
        }
        self.next_element += 1;
        Request::Add { element: self.next_element - 1 }
    }

    fn last(&mut self, _row: usize, answers: usize) -> Option<Request> {
        (answers == 0).then_some(Request::Read)
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        let request = |request: &Request| match request {
            Request::Add { element } => sets::Request::Add(*element),
            Request::Read => sets::Request::Read,
        };
        let reply = |reply: &Reply| match reply {
            Reply::AddOk {} => sets::Reply::Added,
            Reply::ReadOk { value } => sets::Reply::Elements(value.clone()),
        };
        let history: Vec<_> = history.iter().map(|operation| operation.map(request, reply)).collect();
        sets::check(&history, names)
    }
}
