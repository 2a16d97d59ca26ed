//! The interface below [`run`](crate::run), for nodes with their own threads. It passes on every message as
//! it arrives.
//!
//! [`run`](crate::run) uses this interface. The adapter of the Raft library Quorate uses it too: its nodes
//! exchange thousands of messages per second that need no answer, and it answers a request when a majority of
//! the nodes has it.
//!
//! ```
//! use maelstrom::raw::{self, Handler, Message};
//! use maelstrom::{Node, Result};
//! use serde_json::json;
//!
//! /// Answers in a thread of its own.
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
//! // A program passes `std::io::stdin()` and `std::io::stdout()`.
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
    message::{Envelope, parse},
    node::{Init, Node},
    rpc::Calls,
    scheduler::Scheduler,
};

pub use crate::io::stdout::Outbox;
pub use crate::message::Message;
pub use crate::reply::ReturnAddress;

/// The maximum length of a line. Longer ones are skipped.
pub const LINE_BYTES_MAX: usize = 64 << 20;

/// The maximum size of the messages that are kept until `init` arrives.
const EARLY_BYTES_MAX: usize = 64 << 20;

/// Handles the messages of a node. All methods are called by the thread that reads stdin. If one of them
/// waits, all other messages wait too, including the answers to the node's own requests.
pub trait Handler {
    /// Whether the handler answers `init` itself if it returns `Ok`. Use this if the node has to wait for
    /// something first.
    const ANSWERS_INIT: bool = false;

    /// Tells the node its name and the others. This is called once, before anything else. The library answers
    /// `init` with the result.
    ///
    /// # Errors
    /// Return an error if the node cannot be what `init` says. Then it still has no name, and waits for
    /// another `init`.
    fn init(&mut self, node: &Node, init: &Message<'_>) -> Result;

    /// Handles a message that is not an answer: a request, or a message from another node that needs no
    /// answer.
    ///
    /// Messages from other nodes may arrive before `init`. They are kept, and passed on after it.
    fn receive(&mut self, message: &Message<'_>);

    /// Is called after all messages that arrived together were passed on. Use it for work that is cheaper in
    /// batches.
    ///
    /// # Errors
    /// Return an error if the node cannot continue. [`serve`] ends with this error.
    fn end_batch(&mut self) -> Result {
        Ok(())
    }

    /// Is called when stdin has ended. Answers that are given before this returns are still written.
    fn end(&mut self) {}

    /// Logs something, usually that an invalid line was dropped. By default, it is written to stderr.
    fn notice(&mut self, text: &str) {
        crate::io::stderr::notice(text);
    }
}

/// Runs a node on two streams, such as stdin and stdout, until `input` ends.
///
/// # Errors
/// Fails if reading or writing fails, or if the handler cannot continue. In this case, a thread may still be
/// waiting for input.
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
        // If the reader has already failed, nobody receives this.
        let _ = ended.send(Ending::Output(result));
    })?;
    let mut outcome = Err(Error::new(ErrorCode::Crash, "the thread that reads requests has panicked"));
    for ending in endings {
        match ending {
            Ending::Input(result) => outcome = result,
            Ending::Output(Ok(())) => break,
            Ending::Output(Err(error)) => {
                outcome = Err(failure("writing replies failed", &error));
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
    thread.map_err(|error| failure("the system gives no more threads", &error))?;
    Ok(())
}

/// The end of a thread, with its result.
enum Ending {
    Input(Result),
    Output(io::Result<()>),
}

/// The thread that reads lines.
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
        // This also works after a panic. It ends the writer, and so the process.
        let _closing = CloseOnDrop(self.outbox.clone());
        let result = self.read_all(input);
        self.schedule.close();
        self.calls.close();
        self.reject_early();
        self.handler.end();
        // If the writer has already failed, nobody receives this.
        let _ = self.ended.send(Ending::Input(result));
    }

    fn read_all(&mut self, input: impl Read) -> Result {
        let mut lines = LineReader::new(input, LINE_BYTES_MAX);
        let mut skipped = 0;
        loop {
            let is_open = lines.read_lines(|line| self.receive(line));
            let is_open = is_open.map_err(|error| failure("reading requests failed", &error))?;
            self.handler.end_batch()?;
            if lines.skipped() > skipped {
                skipped = lines.skipped();
                self.handler.notice(&format!("a line of more than {LINE_BYTES_MAX} bytes -> skip it"));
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
            Err(error) => return self.drop_line(line, &format!("not a message: {error}")),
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
                self.drop_line(line, "init has not come");
            }
            None => {
                if self.early.is_empty() {
                    self.handler.notice("a message is here before init -> keep it until init has come");
                }
                self.early.extend_from_slice(line);
                self.early.push(b'\n');
            }
            Some(node) if node.name() != envelope.dest => self.drop_line(line, "a message for another node"),
            Some(node) => {
                if envelope.kind == "topology" {
                    node.learn_topology(envelope.body);
                }
                self.handler.receive(&Message { node, envelope: &envelope });
            }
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
        let init: Init = parse(&envelope.kind, envelope.body)?;
        let node = Node::new(init, self.outbox.clone(), self.calls.clone(), self.schedule.clone())?;
        match &self.node {
            // The network may duplicate messages. The second copy changes nothing.
            Some(known) if (known.name(), known.names()) == (node.name(), node.names()) => Ok(()),
            Some(_) => {
                let text = "this node was told before that it is another one: start a new process";
                Err(Error::new(ErrorCode::MalformedRequest, text))
            }
            None => {
                self.handler.init(&node, &Message { node: &node, envelope })?;
                self.node = Some(node);
                Ok(())
            }
        }
    }

    /// Answers requests that were kept, because `init` has never arrived.
    fn reject_early(&mut self) {
        for line in std::mem::take(&mut self.early).split(|byte| *byte == b'\n') {
            let address = Envelope::parse(line).ok().and_then(|early| early.return_address(&self.outbox));
            if let Some(address) = address {
                let text = "this node does not know who it is: send init first";
                address.answer::<()>(&Err(Error::new(ErrorCode::TemporarilyUnavailable, text)));
            }
        }
    }

    fn drop_line(&mut self, line: &[u8], reason: &str) {
        const LENGTH: usize = 200;
        let beginning = String::from_utf8_lossy(&line[..line.len().min(LENGTH)]);
        let end = if line.len() > LENGTH { "…" } else { "" };
        self.handler.notice(&format!("{reason} -> drop the line {beginning}{end}"));
    }
}

/// Closes the queue when its owner ends, even after a panic.
struct CloseOnDrop(Outbox);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}
