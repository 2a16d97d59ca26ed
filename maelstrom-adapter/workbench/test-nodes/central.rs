//! A cluster in which the first node does everything, and the others forward their requests to it.
//!
//! So it is correct without any algorithm, even on a slow machine. It does not survive faults, and is not
//! tested with any.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use maelstrom::Node;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// How long a node waits for the first one. Clients wait for one second.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a node. The first one changes its state with `serve`, one request at a time. If `are_apart` is true,
/// each node does so alone, and does not know what the others do.
pub(crate) fn run<S, Q>(
    are_apart: bool,
    serve: impl Fn(&mut S, Q) -> maelstrom::Result<Value> + Send + Sync + 'static,
) -> maelstrom::Result
where
    S: Default + Send + 'static,
    Q: DeserializeOwned,
{
    let state = Mutex::new(S::default());
    maelstrom::run(move |node, request| {
        pass_on(node, request, are_apart, |request| {
            serve(&mut state.lock().unwrap_or_else(PoisonError::into_inner), request)
        })
    })
}

/// Lets the first node answer a request. If this is the first node, it calls `serve`.
pub(crate) fn pass_on<Q: DeserializeOwned>(
    node: &Node,
    request: Value,
    are_apart: bool,
    serve: impl FnOnce(Q) -> maelstrom::Result<Value>,
) -> maelstrom::Result<Value> {
    let first = &node.names()[0];
    match request["type"].as_str() {
        Some("init" | "topology") => Ok(json!({})),
        _ if are_apart || first == node.name() => serve(serde_json::from_value(request)?),
        _ => node.call(first, request, TIMEOUT),
    }
}
