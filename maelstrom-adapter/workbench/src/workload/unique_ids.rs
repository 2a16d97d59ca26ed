//! `unique-ids`: nodes generate unique ids.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation},
};

/// The requests of clients.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Asks for a new id.
    Generate,
}

/// The replies of nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The new id.
    GenerateOk {
        /// Any JSON value.
        id: Value,
    },
}

/// The requests of the clients.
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
