//! `broadcast`: a client sends a message to one node, which must forward it to all others.

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    checker::sets,
    cluster::node_names::Names,
    history::{Findings, Operation},
    network::wire::Body,
};

/// A client request.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Broadcasts a unique message.
    Broadcast {
        /// The message.
        message: u32,
    },
    /// Reads all messages that the node has received.
    Read,
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The node accepted the message.
    BroadcastOk {},
    /// The messages that the node has received.
    ReadOk {
        /// The messages, in any order.
        #[serde(deserialize_with = "super::list_or_null")]
        messages: Vec<u32>,
    },
}

/// Generates an even mix of broadcasts and reads, followed by one final read per client.
pub(crate) struct Broadcast {
    random: Pcg64Mcg,
    /// Each node's neighbors.
    topology: Body,
    next_message: u32,
}

impl Broadcast {
    pub(crate) fn new(topology: Body, random: Pcg64Mcg) -> Self {
        Self { random, topology, next_message: 0 }
    }
}

impl super::Workload for Broadcast {
    type Request = Request;
    type Reply = Reply;

    const HAS_FINAL_READS: bool = true;

    fn setup_request(&self) -> Option<Body> {
        let fields = [("type", "topology".into()), ("topology", Value::Object(self.topology.clone()))];
        Some(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    fn next(&mut self, _row: usize) -> Request {
        if self.random.random_bool(0.5) {
            return Request::Read;
        }
        self.next_message += 1;
        Request::Broadcast { message: self.next_message - 1 }
    }

    fn last(&mut self, _row: usize, answers: usize) -> Option<Request> {
        (answers == 0).then_some(Request::Read)
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        let request = |request: &Request| match request {
            Request::Broadcast { message } => sets::Request::Add(*message),
            Request::Read => sets::Request::Read,
        };
        let reply = |reply: &Reply| match reply {
            Reply::BroadcastOk {} => sets::Reply::Added,
            Reply::ReadOk { messages } => sets::Reply::Elements(messages.clone()),
        };
        let history: Vec<_> = history.iter().map(|operation| operation.map(request, reply)).collect();
        sets::check(&history, names)
    }
}
