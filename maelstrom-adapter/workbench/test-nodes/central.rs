//! A cluster in which the first node handles all requests and the others forward to it.
//!
//! This design is trivially correct, even on a slow machine. It is not fault-tolerant and is not tested with
//! faults.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use maelstrom::Node;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The timeout for forwarded requests. Clients wait for one second.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a node. The first node applies requests to its state with `serve`, one at a time. If `are_apart` is
/// true, every node serves requests from its own independent state instead.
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
        forward(node, request, are_apart, |request| {
            serve(&mut state.lock().unwrap_or_else(PoisonError::into_inner), request)
        })
    })
}

/// Forwards a request to the first node, or calls `serve` if this is the first node.
pub(crate) fn forward<Q: DeserializeOwned>(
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
