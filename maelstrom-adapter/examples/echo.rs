//! Maelstrom's workload `echo`: a client sends something, and gets it back.
//!
//! Nothing is distributed here. The example shows what a node is: a program that reads messages from stdin
//! and writes messages to stdout. The library converts each request to a value of the enum below. The handler
//! returns the fields of the answer. The library adds the type (`echo_ok`) and the number of the request
//! (`in_reply_to`).
//!
//! `cargo workbench test -w echo --node-count 1 --time-limit 10`

use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Echo { echo: Value },
}

fn main() -> maelstrom::Result {
    maelstrom::run(|_node, request| match request {
        Request::Echo { echo } => Ok(json!({ "echo": echo })),
    })
}
