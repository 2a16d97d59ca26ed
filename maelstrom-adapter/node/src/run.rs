//! The high-level interface with typed requests, which most nodes use.

use std::io::{self, Read, Write};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorCode, Result};
use crate::io::stderr::notice;
use crate::message::{kind_of, parse};
use crate::node::Node;
use crate::raw::{self, Message, ReturnAddress};
use crate::workers::Workers;

/// How long handlers may keep running after stdin closes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a node until stdin closes. `handler` returns the response to each request. Call this from `main`.
///
/// `Q` is usually an enum with one variant per message `type`. The handler returns an object with the
/// response fields, or `()` if there are none. The library adds `type` and `in_reply_to`.
///
/// - **Messages are handled concurrently**, each on its own thread and in no particular order, so a handler
///   may block without delaying others.
/// - A message that does not match `Q` is rejected with [`ErrorCode::NotSupported`] or
///   [`ErrorCode::MalformedRequest`]. If the handler panics, the response is [`ErrorCode::Crash`].
/// - The library responds to `init` and `topology` itself. If `Q` has a variant for either, the handler
///   receives that message too. An `Init` variant is handled before all other messages, so use it to start
///   timers.
/// - One-way messages ([`Node::send`]) go to the same handler, but no response is sent.
///
/// # Errors
/// Fails on an I/O error on stdin or stdout.
///
/// # Example
///
/// ```no_run
/// use serde::Deserialize;
/// use serde_json::{Value, json};
///
/// #[derive(Deserialize)]
/// #[serde(tag = "type", rename_all = "snake_case")]
/// enum Request {
///     Echo { echo: Value },
/// }
///
/// fn main() -> maelstrom::Result {
///     maelstrom::run(|_node, request| match request {
///         Request::Echo { echo } => Ok(json!({ "echo": echo })),
///     })
/// }
/// ```
pub fn run<Q, A, F>(handler: F) -> Result
where
    Q: DeserializeOwned + 'static,
    A: Serialize + 'static,
    F: Fn(&Node, Q) -> Result<A> + Send + Sync + 'static,
{
    run_on(io::stdin(), io::stdout(), handler)
}

/// Like [`run`], but with arbitrary streams. Useful for tests.
///
/// # Errors
/// Fails on an I/O error on either stream.
///
/// ```
/// use maelstrom::{Node, Result};
/// use serde_json::{Value, json};
///
/// fn answer(node: &Node, request: Value) -> Result<Value> {
///     Ok(json!({ "me": node.name(), "you": node.sender() }))
/// }
///
/// let input = r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#;
/// maelstrom::run_on(input.as_bytes(), std::io::sink(), answer)?;
/// # Ok::<(), maelstrom::Error>(())
/// ```
pub fn run_on<Q, A, F>(
    input: impl Read + Send + 'static,
    output: impl Write + Send + 'static,
    handler: F,
) -> Result
where
    Q: DeserializeOwned + 'static,
    A: Serialize + 'static,
    F: Fn(&Node, Q) -> Result<A> + Send + Sync + 'static,
{
    let handle = move |task: Task| task.execute(&handler);
    raw::serve(Typed { handle: Arc::new(handle), workers: Workers::default() }, input, output)
}

/// A message waiting to be handled.
struct Task {
    node: Node,
    kind: String,
    body: String,
    address: Option<ReturnAddress>,
}

impl Task {
    fn new(message: &Message<'_>) -> Self {
        let kind = message.kind().to_owned();
        let body = message.body().to_owned();
        Self {
            node: message.node.with_sender(message.sender()),
            kind,
            body,
            address: message.return_address(),
        }
    }

    fn execute<Q: DeserializeOwned, A: Serialize>(self, handler: impl Fn(&Node, Q) -> Result<A>) {
        let answer = parse(&self.kind, &self.body).and_then(|request| {
            // Turn a panic into an error response, so that the client does not have to time out. The panic
            // message still goes to stderr.
            let answer = panic::catch_unwind(AssertUnwindSafe(|| handler(&self.node, request)));
            answer.unwrap_or_else(|_| {
                Err(Error::new(ErrorCode::Crash, "the handler panicked; see the node's log"))
            })
        });
        let is_of_protocol = self.kind == "init" || self.kind == "topology";
        match (&self.address, answer) {
            (Some(address), Err(error)) if is_of_protocol && error.code() == ErrorCode::NotSupported => {
                address.answer(&Ok(()));
            }
            (Some(address), answer) => address.answer(&answer),
            (None, Ok(_)) => {}
            (None, Err(error)) => {
                notice(&format!("cannot handle message from {}: {error}", self.node.sender()));
            }
        }
    }
}

/// Passes messages to the worker threads.
struct Typed<H> {
    handle: Arc<H>,
    workers: Workers,
}

impl<H: Fn(Task) + Send + Sync + 'static> raw::Handler for Typed<H> {
    const ANSWERS_INIT: bool = true;

    fn init(&mut self, node: &Node, init: &Message<'_>) -> Result {
        let handle = self.handle.clone();
        let workers = self.workers.clone();
        node.open_inbox(Box::new(move |node, body, then| {
            let handle = handle.clone();
            let task = Task { node, kind: kind_of(&body), body, address: None };
            workers.push(move || {
                handle(task);
                then();
            });
        }));
        let handle = self.handle.clone();
        let task = Task::new(init);
        self.workers.begin_with(move || handle(task));
        Ok(())
    }

    fn receive(&mut self, message: &Message<'_>) {
        let handle = self.handle.clone();
        let task = Task::new(message);
        self.workers.push(move || handle(task));
    }

    fn end(&mut self) {
        self.workers.finish(DRAIN_TIMEOUT);
    }
}
