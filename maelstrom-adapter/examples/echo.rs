//! Maelstrom's `echo` workload: the node returns whatever a client sends.
//!
//! This example involves no distribution. It only shows what a node is: a program that reads messages from
//! stdin and writes messages to stdout. The library deserializes each request into the enum below, and the
//! handler returns the response fields. The library adds the type (`echo_ok`) and the request ID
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
