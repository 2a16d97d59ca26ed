//! The low-level interface, for nodes that manage their own threads. Messages are passed to the handler as
//! they arrive.
//!
//! [`run`](crate::run) is built on this interface. So is the adapter for the Quorate Raft library, whose
//! nodes exchange thousands of one-way messages per second, and respond to a request only once it is
//! replicated to a majority.
//!
//! ```
//! use maelstrom::raw::{self, Handler, Message};
//! use maelstrom::{Node, Result};
//! use serde_json::json;
//!
//! /// Responds from a separate thread.
//! struct Echo;
//!
//! impl Handler for Echo {
//!     fn init(&mut self, node: &Node, _init: &Message<'_>) -> Result {
//!         eprintln!("this is {} of {}", node.name(), node.names().len());
//!         Ok(())
//!     }
//!
//!     fn receive(&mut self, message: &Message<'_>) {
//!         let echo = message.parse::<serde_json::Value>().map(|body| json!({ "echo": body["echo"] }));
//!         if let Some(sender) = message.return_address() {
//!             std::thread::spawn(move || sender.answer(&echo));
//!         }
//!     }
//! }
//!
//! let input = concat!(
//!     r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#, "\n",
//!     r#"{"src":"c1","dest":"n1","body":{"type":"echo","msg_id":2,"echo":"hello"}}"#, "\n",
//! );
//! // A real node passes `std::io::stdin()` and `std::io::stdout()`.
//! raw::serve(Echo, input.as_bytes(), std::io::sink())?;
//! # Ok::<(), maelstrom::Error>(())
//! ```

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;

use crate::{
    error::{Error, ErrorCode, Result},
    io::lines::LineReader,
    json::check_complexity,
    message::{Envelope, parse},
    node::{Init, Node},
    rpc::Calls,
    scheduler::Scheduler,
};

pub use crate::io::stdout::Outbox;
pub use crate::message::Message;
pub use crate::reply::ReturnAddress;

/// The maximum input line length. Longer lines are skipped.
pub const LINE_BYTES_MAX: usize = 64 << 20;

/// The maximum total size of the messages buffered until `init` arrives.
const EARLY_BYTES_MAX: usize = 64 << 20;

/// Handles a node's messages. All methods run on the thread that reads stdin, so blocking in one delays all
/// other messages, including responses to the node's own requests.
pub trait Handler {
    /// Whether the handler responds to a successful `init` itself. Set this if the node must wait for
    /// something before responding.
    const ANSWERS_INIT: bool = false;

    /// Initializes the handler with the node's name and peers. Called once, before any other message is
    /// delivered. The library responds to `init` with the result.
    ///
    /// # Errors
    /// Return an error to reject `init`. The node then stays uninitialized and waits for another `init`.
    fn init(&mut self, node: &Node, init: &Message<'_>) -> Result;

    /// Handles a request or a one-way message. Responses are not passed to this method.
    ///
    /// Messages that arrive before `init` are buffered and delivered after it. The library itself rejects a
    /// client's request that exceeds the [limits](crate#limits).
    fn receive(&mut self, message: &Message<'_>);

    /// Called after each batch of messages that arrived together. Use it for work that is cheaper in batches.
    ///
    /// # Errors
    /// Return an error if the node cannot continue. [`serve`] then returns that error.
    fn end_batch(&mut self) -> Result {
        Ok(())
    }

    /// Called when stdin closes. Responses sent before this method returns are still written.
    fn end(&mut self) {}

    /// Logs a diagnostic, usually about an invalid line that was dropped. Writes to stderr by default.
    fn notice(&mut self, text: &str) {
        crate::io::stderr::notice(text);
    }
}

/// Runs a node on two streams, such as stdin and stdout, until `input` reaches EOF.
///
/// # Errors
/// Fails on an I/O error, or if the handler cannot continue. The reader thread may then still be blocked on
/// `input`.
pub fn serve(
    handler: impl Handler + Send + 'static,
    input: impl Read + Send + 'static,
    output: impl Write + Send + 'static,
) -> Result {
    let outbox = Outbox::default();
    let (ended, endings) = mpsc::channel();
    let reader = Reader {
        handler,
        node: None,
        early: Vec::new(),
        outbox: outbox.clone(),
        calls: Arc::default(),
        schedule: Scheduler::default(),
        ended: ended.clone(),
    };
    spawn("stdin", move || reader.run(input))?;
    spawn("stdout", move || {
        let result = outbox.write_all_to(output);
        // Ignore the error if the receiver is already gone.
        let _ = ended.send(Ending::Output(result));
    })?;
    let mut outcome = Err(Error::new(ErrorCode::Crash, "the input thread panicked"));
    for ending in endings {
        match ending {
            Ending::Input(result) => outcome = result,
            Ending::Output(Ok(())) => break,
            Ending::Output(Err(error)) => {
                outcome = Err(failure("cannot write responses", &error));
                break;
            }
        }
    }
    crate::io::stderr::flush();
    outcome
}

fn failure(what: &str, error: &io::Error) -> Error {
    Error::new(ErrorCode::Crash, format!("{what}: {error}"))
}

pub(crate) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(body);
    thread.map_err(|error| failure("cannot spawn thread", &error))?;
    Ok(())
}

/// The exit result of the reader or writer thread.
enum Ending {
    Input(Result),
    Output(io::Result<()>),
}

/// The state of the thread that reads input lines.
struct Reader<H> {
    handler: H,
    node: Option<Node>,
    /// Lines that arrived before `init`.
    early: Vec<u8>,
    outbox: Outbox,
    calls: Arc<Calls>,
    schedule: Scheduler,
    ended: Sender<Ending>,
}

impl<H: Handler> Reader<H> {
    fn run(mut self, input: impl Read) {
        // Close the outbox even on panic, so that the writer thread and then the process exit.
        let _closing = CloseOnDrop(self.outbox.clone());
        let result = self.read_all(input);
        self.schedule.close();
        self.calls.close();
        self.reject_early();
        self.handler.end();
        // The receiver is gone if the writer has already failed.
        let _ = self.ended.send(Ending::Input(result));
    }

    fn read_all(&mut self, input: impl Read) -> Result {
        let mut lines = LineReader::new(input, LINE_BYTES_MAX);
        let mut skipped = 0;
        loop {
            let is_open = lines.read_lines(|line| self.receive(line));
            let is_open = is_open.map_err(|error| failure("cannot read requests", &error))?;
            self.handler.end_batch()?;
            if lines.skipped() > skipped {
                skipped = lines.skipped();
                self.handler.notice(&format!("skipping line longer than {LINE_BYTES_MAX} bytes"));
            }
            if !is_open {
                return Ok(());
            }
        }
    }

    fn receive(&mut self, line: &[u8]) {
        if line.trim_ascii().is_empty() {
            return;
        }
        let envelope = match Envelope::parse(line) {
            Ok(envelope) => envelope,
            Err(error) => return self.drop_line(line, &format!("malformed message: {error}")),
        };
        if let Some(msg_id) = envelope.in_reply_to {
            let is_error = envelope.kind == "error";
            let answer =
                if is_error { Err(Error::from_body(envelope.body)) } else { Ok(envelope.body.to_owned()) };
            return self.calls.end(msg_id, answer);
        }
        if envelope.kind == "init" {
            return self.initialize(&envelope);
        }
        match &self.node {
            None if self.early.len() + line.len() > EARLY_BYTES_MAX => {
                self.drop_line(line, "buffer full while waiting for init");
            }
            None => {
                if self.early.is_empty() {
                    self.handler.notice("buffering messages until init arrives");
                }
                self.early.extend_from_slice(line);
                self.early.push(b'\n');
            }
            Some(node) if node.name() != envelope.dest => self.drop_line(line, "addressed to another node"),
            Some(node) => {
                // A peer may send its whole state in one message.
                if !node.is_member(&envelope.src)
                    && let Err(error) = check_request(envelope.body)
                {
                    return self.reject(line, &envelope, error);
                }
                if envelope.kind == "topology" {
                    node.learn_topology(envelope.body);
                }
                self.handler.receive(&Message { node, envelope: &envelope });
            }
        }
    }

    /// Responds with `error`, or logs it if the sender expects no response.
    fn reject(&mut self, line: &[u8], envelope: &Envelope<'_>, error: Error) {
        match envelope.return_address(&self.outbox) {
            Some(address) => address.answer::<()>(&Err(error)),
            None => self.drop_line(line, error.text()),
        }
    }

    fn initialize(&mut self, envelope: &Envelope<'_>) {
        let is_first = self.node.is_none();
        let result = self.initialized(envelope);
        let is_answered = H::ANSWERS_INIT && is_first && result.is_ok();
        if let Some(address) = envelope.return_address(&self.outbox)
            && !is_answered
        {
            address.answer(&result);
        }
        for line in std::mem::take(&mut self.early).split(|byte| *byte == b'\n') {
            self.receive(line);
        }
    }

    fn initialized(&mut self, envelope: &Envelope<'_>) -> Result {
        check_request(envelope.body)?;
        let init: Init = parse(&envelope.kind, envelope.body)?;
        let node = Node::new(init, self.outbox.clone(), self.calls.clone(), self.schedule.clone())?;
        match &self.node {
            // The network may duplicate messages, so `init` is idempotent.
            Some(known) if (known.name(), known.names()) == (node.name(), node.names()) => Ok(()),
            Some(_) => {
                let text =
                    "node is already initialized with a different node_id or node_ids; start a new process";
                Err(Error::new(ErrorCode::MalformedRequest, text))
            }
            None => {
                self.handler.init(&node, &Message { node: &node, envelope })?;
                self.node = Some(node);
                Ok(())
            }
        }
    }

    /// Rejects the requests that are still buffered because `init` never arrived.
    fn reject_early(&mut self) {
        for line in std::mem::take(&mut self.early).split(|byte| *byte == b'\n') {
            let address = Envelope::parse(line).ok().and_then(|early| early.return_address(&self.outbox));
            if let Some(address) = address {
                let text = "node is not initialized; send init first";
                address.answer::<()>(&Err(Error::new(ErrorCode::TemporarilyUnavailable, text)));
            }
        }
    }

    fn drop_line(&mut self, line: &[u8], reason: &str) {
        const LENGTH: usize = 200;
        let beginning = String::from_utf8_lossy(&line[..line.len().min(LENGTH)]);
        let end = if line.len() > LENGTH { "…" } else { "" };
        self.handler.notice(&format!("dropping line ({reason}): {beginning}{end}"));
    }
}

/// Rejects a client's request that would take too much memory to deserialize.
fn check_request(body: &str) -> Result {
    check_complexity(body).map_err(|error| {
        Error::new(ErrorCode::MalformedRequest, format!("{error}; send the data in smaller requests"))
    })
}

/// Closes the outbox on drop, including during a panic.
struct CloseOnDrop(Outbox);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}
