//! A single node without the runtime, showing the loop that an application needs to drive a `RawNode`.
//!
//! The node is the only member of its cluster. It elects itself, writes to an in-memory log, and applies
//! committed entries. Comments in the loop show where a multi-node cluster would send and receive messages.
//! See the `raw_cluster` example for such a cluster.
//!
//! Run it with `cargo run --example single_mem_node`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

use std::{
    collections::BTreeMap,
    error::Error,
    thread,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use quorate_consensus::{
    Config, EntryId, MemStorage, NodeId, ProposeError, Proposed, RawNode, Ready, StorageWriter,
    discard_logger,
};

/// Called with the state machine's response, or with the reason the command was rejected.
type Callback = Box<dyn FnOnce(Result<String, ProposeError>) + Send>;

struct Request {
    command: String,
    callback: Callback,
}

fn main() -> Result<(), Box<dyn Error>> {
    let (requests, inbox) = unbounded();
    let client = thread::spawn(move || run_client(&requests));
    let mut node = Node::new()?;
    node.run(&inbox)?;
    if client.join().is_err() {
        return Err("the client panicked".into());
    }
    println!("the state machine holds {:?}", node.applied);
    Ok(())
}

/// Proposes a few commands in sequence. The client thread then drops the sender, which stops the node's loop.
fn run_client(requests: &Sender<Request>) {
    for command in ["lay the table", "cook the soup", "ring the bell"] {
        while let Err(error) = propose_and_wait(requests, command) {
            println!("client: {command:?} was rejected: {error}");
            thread::sleep(Duration::from_millis(400));
        }
    }
}

/// Proposes one command, and waits for its result.
fn propose_and_wait(requests: &Sender<Request>, command: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (sender, outcome) = bounded(1);
    // The callback runs on the node's thread, so it must be fast. It only sends the result to this thread.
    let callback: Callback = Box::new(move |result| drop(sender.send(result)));
    requests.send(Request { command: command.to_owned(), callback }).map_err(|_| "the node stopped")?;
    println!("client: {}", outcome.recv()??);
    Ok(())
}

/// The Raft core plus the parts that the application provides: storage, pending callbacks and the state
/// machine.
struct Node {
    raw: RawNode,
    storage: MemStorage,
    /// Pending callbacks, keyed by entry ID. A queue would not work, because a new leader may overwrite these
    /// entries.
    waiting: BTreeMap<EntryId, Callback>,
    /// The state machine, which here is just the list of applied commands.
    applied: Vec<String>,
}

const TICK: Duration = Duration::from_millis(100);

impl Node {
    fn new() -> Result<Self, Box<dyn Error>> {
        let id = NodeId(1);
        // The storage holds the cluster membership, which here is only this node.
        let storage = MemStorage::with_voters([id]);
        // The core only reads from storage. The application does the writing.
        let raw = RawNode::new(Config::new(id), storage.reader(), discard_logger())?;
        Ok(Self { raw, storage, waiting: BTreeMap::new(), applied: Vec::new() })
    }

    /// Runs the driver loop: waits for input or the next tick, passes it to the core, and processes each
    /// resulting `Ready`.
    fn run(&mut self, inbox: &Receiver<Request>) -> Result<(), Box<dyn Error>> {
        let mut next_tick = Instant::now() + TICK;
        loop {
            match inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
                Ok(request) => {
                    self.propose(request);
                    // Batch already queued requests into the same log write. Later ones wait for the next
                    // iteration, so that steady input cannot starve the rest of the loop.
                    for request in inbox.try_iter().take(inbox.len()) {
                        self.propose(request);
                    }
                    // In a multi-node cluster, pass peer messages to the core here:
                    // `self.raw.step(envelope)`.
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            // The core has no clock. It counts ticks, and starts an election after too many without hearing
            // from a leader. Check the time on every iteration: under steady input, the receive never times
            // out.
            if Instant::now() >= next_tick {
                self.raw.tick();
                next_tick = Instant::now() + TICK;
            }
            while self.raw.has_ready() {
                let ready = self.raw.ready()?;
                self.handle_ready(ready)?;
            }
        }
    }

    fn propose(&mut self, Request { command, callback }: Request) {
        match self.raw.propose(command) {
            // The entry is appended, but not committed until it appears in `Ready::committed_entries`.
            Ok(Proposed::Appended(id)) => drop(self.waiting.insert(id, callback)),
            // The command was forwarded to the leader, and `Ready::forwards` would contain the result. This
            // cannot happen in a single-node cluster.
            Ok(Proposed::Forwarded(_)) => {}
            Err(error) => callback(Err(error)),
        }
    }

    /// Processes a `Ready`: sends messages, persists entries, applies committed commands, and calls
    /// `advance`.
    fn handle_ready(&mut self, ready: Box<Ready>) -> Result<(), Box<dyn Error>> {
        if let Some(leadership) = ready.leadership {
            println!("node: {} in term {}", leadership.role, leadership.term);
        }
        // In a multi-node cluster, send `ready.messages` here.
        self.storage.write(&ready)?;
        // This example never compacts its log. With compaction, restore the state machine from
        // `ready.restore` here.
        for entry in ready.commands() {
            let command = String::from_utf8_lossy(entry.data()).into_owned();
            println!("node: apply entry {}: {command:?}", entry.id);
            let response = format!("{command:?} applied as command {}", self.applied.len() + 1);
            self.applied.push(command);
            if let Some(callback) = self.waiting.remove(&entry.id) {
                callback(Ok(response));
            }
        }
        self.raw.advance(ready);
        Ok(())
    }
}
