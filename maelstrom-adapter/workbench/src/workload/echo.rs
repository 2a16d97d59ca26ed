//! `echo`: a node responds with the payload it was sent.

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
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
    /// Asks the node to echo a string.
    Echo {
        /// The string to echo.
        echo: String,
    },
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The reply to an echo request.
    EchoOk {
        /// The echoed value.
        echo: Value,
    },
}

/// Generates echo requests.
pub(crate) struct Echo {
    random: Pcg64Mcg,
    /// Whether the nemesis pauses nodes.
    are_paused: bool,
}

impl Echo {
    pub(crate) fn new(are_paused: bool, random: Pcg64Mcg) -> Self {
        Self { random, are_paused }
    }
}

impl super::Workload for Echo {
    type Request = Request;
    type Reply = Reply;

    fn next(&mut self, _row: usize) -> Request {
        Request::Echo { echo: format!("Please echo {}", self.random.random_range(0..128)) }
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        checker::echo::check(history, names, self.are_paused)
    }
}
