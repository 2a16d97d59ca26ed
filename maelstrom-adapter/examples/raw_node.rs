//! A complete Raft node in one file: a `RawNode` and a single-channel main loop that serve Maelstrom's
//! `lin-kv` workload.
//!
//! A stdin thread and a timer thread feed the channel. The loop calls `step`, `propose` and `tick`, and then
//! processes each `Ready`. Writes are proposed, and the client gets a reply once the entry is applied. Reads
//! bypass the log: the node only confirms that its state is up to date.
//!
//! This example uses only Quorate's core. The log is in memory, so the cluster tolerates partitions and
//! pauses, but a killed node must not be restarted. The `lin-kv` binary supports an on-disk log.
//!
//! ```sh
//! cargo build -p maelstrom-adapter --example raw_node
//! cargo workbench test -w lin-kv --bin target/debug/examples/raw_node --concurrency 2n --rate 100 \
//!     --nemesis partition
//! ```

use std::{
    collections::HashMap,
    error::Error,
    io::{self, BufRead as _, Write as _},
    thread,
    time::Duration,
};

use crossbeam_channel::{Receiver, bounded};
use quorate_consensus::{
    Config, Envelope, ForwardId, ForwardOutcome, MemStorage, NodeId, Proposed, RawNode, ReadId, ReadOutcome,
    StorageWriter as _, discard_logger,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// The election timeout is 10 to 20 ticks.
const TICK: Duration = Duration::from_millis(70);
/// The number of commands between log compactions. The same number of entries is retained for slightly
/// lagging followers.
const COMPACT_AFTER: u64 = 200;
/// The maximum size of a client's request. As a `Value`, JSON can take a hundred times its size in memory.
const REQUEST_BYTES_MAX: usize = 1 << 20;

// Maelstrom's error codes. Each tells the client that its request had no effect.
const TEMPORARILY_UNAVAILABLE: u32 = 11;
const MALFORMED_REQUEST: u32 = 12;
const KEY_DOES_NOT_EXIST: u32 = 20;
const PRECONDITION_FAILED: u32 = 22;

/// An input to the main loop.
enum Input {
    Message(Message),
    Tick,
    End,
}

/// A Maelstrom message. Client requests are stored in the log in this form, so each entry identifies the
/// client to reply to.
#[derive(Serialize, Deserialize)]
struct Message<B = Value> {
    src: String,
    dest: String,
    body: B,
}

/// The field that tells a client's request from a Raft message.
#[derive(Deserialize)]
struct RequestId {
    msg_id: u64,
}

/// The message bodies that this node supports.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Body {
    Init { node_ids: Vec<String> },
    Raft { envelope: Envelope },
    Read { key: Value },
    Write { key: Value, value: Value },
    Cas { key: Value, from: Value, to: Value },
}

fn main() -> Result {
    let (sender, inputs) = bounded(1024);
    let timer = sender.clone();
    thread::spawn(move || {
        while timer.send(Input::Tick).is_ok() {
            thread::sleep(TICK);
        }
    });
    thread::spawn(move || {
        for line in io::stdin().lock().split(b'\n').map_while(io::Result::ok) {
            match parse(&line) {
                Ok(message) => sender.send(Input::Message(message))?,
                Err(error) => eprintln!("ignoring line: {error}"),
            }
        }
        sender.send(Input::End)
    });
    // Wait for `init`, which lists the nodes. Drop any messages from faster peers that arrive before it.
    for input in &inputs {
        match input {
            Input::Message(message) => {
                if let Ok(Body::Init { node_ids }) = Body::deserialize(&message.body) {
                    return Node::new(&message, node_ids)?.run(&inputs);
                }
            }
            Input::Tick => {}
            Input::End => break,
        }
    }
    Ok(())
}

/// Parses a line. An oversized request gets an error response instead.
fn parse(line: &[u8]) -> Result<Message> {
    if line.len() > REQUEST_BYTES_MAX
        && let Ok(Message { src, dest, body: RequestId { msg_id } }) = serde_json::from_slice(line)
    {
        let text = format!("the request is larger than {REQUEST_BYTES_MAX} bytes");
        let request = Message { src, dest, body: json!({ "msg_id": msg_id }) };
        reply(&request, error(MALFORMED_REQUEST, &text))?;
        return Err(text.into());
    }
    Ok(serde_json::from_slice(line)?)
}

struct Node {
    raw: RawNode,
    storage: MemStorage,
    /// The state machine, keyed by the JSON encoding of each client key.
    store: HashMap<String, Value>,
    commands_since_snapshot: u64,
    name: String,
    /// Each node's Maelstrom name.
    names: HashMap<NodeId, String>,
    /// Requests waiting for a read index, or for the leader to accept a forwarded proposal.
    reads: HashMap<ReadId, Message>,
    forwards: HashMap<ForwardId, Message>,
}

impl Node {
    fn new(init: &Message, node_ids: Vec<String>) -> Result<Self> {
        let names: HashMap<_, _> = (1..).map(NodeId).zip(node_ids).collect();
        let (id, _) =
            names.iter().find(|(_, name)| **name == init.dest).ok_or("init does not list this node")?;
        let storage = MemStorage::with_voters(names.keys().copied());
        let raw = RawNode::new(Config::new(*id), storage.clone(), discard_logger())?;
        reply(init, json!({ "type": "init_ok" }))?;
        Ok(Self {
            raw,
            storage,
            store: HashMap::new(),
            commands_since_snapshot: 0,
            name: init.dest.clone(),
            names,
            reads: HashMap::new(),
            forwards: HashMap::new(),
        })
    }

    /// The main loop.
    fn run(mut self, inputs: &Receiver<Input>) -> Result {
        for input in inputs {
            match input {
                Input::Message(message) => self.on_message(message)?,
                Input::Tick => self.raw.tick(),
                Input::End => break,
            }
            while self.raw.has_ready() {
                self.handle_ready()?;
            }
            self.compact_if_due()?;
        }
        Ok(())
    }

    fn on_message(&mut self, message: Message) -> Result {
        match Body::deserialize(&message.body) {
            Ok(Body::Raft { envelope }) => {
                if let Err(error) = self.raw.step(envelope) {
                    eprintln!("rejected Raft message: {error}");
                }
            }
            Ok(Body::Write { .. } | Body::Cas { .. }) => {
                match self.raw.propose(serde_json::to_vec(&message)?) {
                    // The reply is sent when the entry is applied. If that never happens, the client times
                    // out.
                    Ok(Proposed::Appended(_)) => {}
                    Ok(Proposed::Forwarded(id)) => drop(self.forwards.insert(id, message)),
                    Err(rejection) => reply(&message, error(TEMPORARILY_UNAVAILABLE, rejection))?,
                }
            }
            Ok(Body::Read { .. }) => match self.raw.read_index() {
                Ok(id) => drop(self.reads.insert(id, message)),
                Err(rejection) => reply(&message, error(TEMPORARILY_UNAVAILABLE, rejection))?,
            },
            Ok(Body::Init { .. }) => reply(&message, json!({ "type": "init_ok" }))?,
            Err(why) if message.body["msg_id"].is_u64() => reply(&message, error(MALFORMED_REQUEST, why))?,
            Err(why) => eprintln!("ignoring message from {}: {why}", message.src),
        }
        Ok(())
    }

    /// Processes one `Ready`: sends messages, writes to storage, applies entries and replies to clients.
    fn handle_ready(&mut self) -> Result {
        let mut ready = self.raw.ready()?;
        for envelope in &ready.messages {
            if let Some(to) = self.names.get(&envelope.to) {
                send(&self.name, to, &json!({ "type": "raft", "envelope": envelope }))?;
            }
        }
        self.storage.write(&ready)?;
        if let Some(snapshot) = ready.restore.take() {
            self.store = serde_json::from_slice(&snapshot.data.to_bytes()?)?;
        }
        for entry in ready.commands() {
            let request: Message = serde_json::from_slice(entry.data())?;
            let result = self.execute(&request)?;
            self.commands_since_snapshot += 1;
            // Every node applies the command, but only the node that received the request replies.
            if request.dest == self.name {
                reply(&request, result)?;
            }
        }
        for read in &ready.reads {
            let Some(request) = self.reads.remove(&read.id) else { continue };
            match read.outcome {
                ReadOutcome::At(_) => reply(&request, self.execute(&request)?)?,
                ReadOutcome::Lost => {
                    reply(&request, error(TEMPORARILY_UNAVAILABLE, "lost contact with the leader"))?;
                }
            }
        }
        for forward in &ready.forwards {
            let Some(request) = self.forwards.remove(&forward.id) else { continue };
            match forward.outcome {
                // The command may still be applied, so a definite error would be incorrect.
                ForwardOutcome::Appended(_) | ForwardOutcome::Unknown => {}
                ForwardOutcome::Rejected | ForwardOutcome::StorageFull => {
                    reply(&request, error(TEMPORARILY_UNAVAILABLE, "rejected by the leader"))?;
                }
            }
        }
        self.raw.advance(ready);
        Ok(())
    }

    /// Executes a request on the state machine, and returns the body of its reply.
    fn execute(&mut self, request: &Message) -> Result<Value> {
        let missing = |key| error(KEY_DOES_NOT_EXIST, format!("key {key} does not exist"));
        Ok(match Body::deserialize(&request.body)? {
            Body::Read { key } => match self.store.get(&key.to_string()) {
                Some(value) => json!({ "type": "read_ok", "value": value }),
                None => missing(key),
            },
            Body::Write { key, value } => {
                self.store.insert(key.to_string(), value);
                json!({ "type": "write_ok" })
            }
            Body::Cas { key, from, to } => match self.store.get_mut(&key.to_string()) {
                Some(value) if *value == from => {
                    *value = to;
                    json!({ "type": "cas_ok" })
                }
                Some(value) => error(PRECONDITION_FAILED, format!("expected {from}, found {value}")),
                None => missing(key),
            },
            Body::Init { .. } | Body::Raft { .. } => error(MALFORMED_REQUEST, "not a lin-kv request"),
        })
    }

    /// Replaces a log prefix with a snapshot, so that the log does not grow without bound.
    fn compact_if_due(&mut self) -> Result {
        if self.commands_since_snapshot >= COMPACT_AFTER
            && let Some(snapshot) =
                self.raw.create_snapshot(self.raw.applied(), serde_json::to_vec(&self.store)?)?
        {
            self.storage.compact(snapshot, COMPACT_AFTER)?;
            self.commands_since_snapshot = 0;
        }
        Ok(())
    }
}

fn error(code: u32, text: impl std::fmt::Display) -> Value {
    json!({ "type": "error", "code": code, "text": text.to_string() })
}

fn reply(request: &Message, mut body: Value) -> Result {
    body["in_reply_to"] = request.body["msg_id"].clone();
    send(&request.dest, &request.src, &body)
}

fn send(src: &str, dest: &str, body: &Value) -> Result {
    Ok(writeln!(io::stdout(), "{}", json!({ "src": src, "dest": dest, "body": body }))?)
}
