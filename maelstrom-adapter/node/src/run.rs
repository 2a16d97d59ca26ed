//! Runs a node whose requests have types. Most programs use this.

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

/// How long handlers may continue after stdin has ended.
const LAST_ANSWERS: Duration = Duration::from_secs(10);

/// Runs a node until stdin ends. `handler` returns the answer to each request. Call this in `main`.
///
/// `Q` is usually an enum with a variant for each `type` of message. The answer is an object with its fields,
/// or `()` if there are none. `type` and `in_reply_to` are added.
///
/// - **Several messages are handled at the same time**, each in its own thread, and in no particular order.
///   So a handler may wait without delaying others.
/// - If a message does not match `Q`, the answer is [`ErrorCode::NotSupported`] or
///   [`ErrorCode::MalformedRequest`]. If the handler panics, it is [`ErrorCode::Crash`].
/// - The library answers `init` and `topology` itself. If `Q` has a variant for one of them, the handler
///   receives it too. A variant `Init` is the place to start timers. It is handled before all other messages.
/// - Messages without an answer ([`Node::send`]) are passed to the same handler. Its result is ignored.
///
/// # Errors
/// Fails if stdin or stdout fails, or if the handler returns an error for `Init`.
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

/// Does the same as [`run`] with any two streams, for tests.
///
/// # Errors
/// Fails if a stream fails, or if the handler returns an error for `Init`.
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

/// A message that has to be handled.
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
        Self { node: message.node.asked_by(message.sender()), kind, body, address: message.return_address() }
    }

    fn execute<Q: DeserializeOwned, A: Serialize>(self, handler: impl Fn(&Node, Q) -> Result<A>) {
        let answer = parse(&self.kind, &self.body).and_then(|request| {
            // The panic message is on stderr. The client gets an error at once, so that it does not have to
            // wait for its timeout.
            let answer = panic::catch_unwind(AssertUnwindSafe(|| handler(&self.node, request)));
            answer.unwrap_or_else(|_| {
                Err(Error::new(ErrorCode::Crash, "the handler panicked: see the node's log"))
            })
        });
        let is_of_protocol = self.kind == "init" || self.kind == "topology";
        match (&self.address, answer) {
            (Some(address), Err(error)) if is_of_protocol && error.code() == ErrorCode::NotSupported => {
                address.answer(&Ok(()));
            }
            (Some(address), answer) => address.answer(&answer),
            (None, Ok(_)) => {}
            (None, Err(error)) => notice(&format!("a message of {}: {error}", self.node.sender())),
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
        self.workers.finish(LAST_ANSWERS);
    }
}
