//! `unique-ids`: nodes generate unique IDs.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation},
};

/// A client request.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Requests a new ID.
    Generate,
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The node generated an ID.
    GenerateOk {
        /// The ID, which can be any JSON value.
        id: Value,
    },
}

/// Generates ID requests.
pub(crate) struct UniqueIds;

impl super::Workload for UniqueIds {
    type Request = Request;
    type Reply = Reply;

    fn next(&mut self, _row: usize) -> Request {
        Request::Generate
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        checker::unique_ids::check(history, names)
    }
}
