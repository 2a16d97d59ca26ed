//! A single node without the runtime. It shows the loop that every program needs around a `RawNode`.
//!
//! The node is the only member of its cluster. It elects itself, writes to a log in memory, and applies
//! committed entries. Comments in the loop show where a larger cluster would send and receive messages. The
//! example `raw_cluster` is such a cluster.
//!
//! Run it with `cargo run --example single_mem_node`. It exits by itself.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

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

/// Called with the response of the state machine, or with the reason why the command was refused.
type Callback = Box<dyn FnOnce(Result<String, ProposeError>) + Send>;

/// A request of the client.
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

/// Proposes a few commands, one after another. Then it drops the sender, which ends the node's loop.
fn run_client(requests: &Sender<Request>) {
    for command in ["lay the table", "cook the soup", "ring the bell"] {
        while let Err(error) = propose_and_wait(requests, command) {
            println!("client: {command:?} was refused: {error}");
            thread::sleep(Duration::from_millis(400));
        }
    }
}

/// Proposes one command, and waits for its result.
fn propose_and_wait(requests: &Sender<Request>, command: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (told, outcome) = bounded(1);
    // The callback runs on the node's thread, so it must be fast. It only sends the result to this thread.
    let callback: Callback = Box::new(move |result| drop(told.send(result)));
    requests.send(Request { command: command.to_owned(), callback }).map_err(|_| "the node has ended")?;
    println!("client: {}", outcome.recv()??);
    Ok(())
}

/// The core, and the parts that its user provides: the storage, the waiting clients, and the state machine.
struct Node {
    raw: RawNode,
    storage: MemStorage,
    /// The waiting clients by the ids of their entries. A queue is not enough, because after a change of the
    /// leader, entries of the new leader may replace these.
    waiting: BTreeMap<EntryId, Callback>,
    /// The state machine: here, every command in order.
    applied: Vec<String>,
}

const TICK: Duration = Duration::from_millis(100);

impl Node {
    fn new() -> Result<Self, Box<dyn Error>> {
        let id = NodeId(1);
        // The storage contains the members of the cluster. Here, that is only this node.
        let storage = MemStorage::with_voters([id]);
        // The core only reads from the storage. This program writes to it.
        let raw = RawNode::new(Config::with_random_seed(id), storage.reader(), discard_logger())?;
        Ok(Self { raw, storage, waiting: BTreeMap::new(), applied: Vec::new() })
    }

    /// The loop waits for input or the next tick, passes it to the core, and then processes the Readys of the
    /// core.
    fn run(&mut self, inbox: &Receiver<Request>) -> Result<(), Box<dyn Error>> {
        let mut next_tick = Instant::now() + TICK;
        loop {
            match inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
                Ok(request) => {
                    self.propose(request);
                    // Requests that have arrived meanwhile are written to the log in the same batch. Later
                    // ones wait for the next turn, or steady input would keep the loop here for ever.
                    for request in inbox.try_iter().take(inbox.len()) {
                        self.propose(request);
                    }
                    // In a larger cluster, pass the messages of other nodes to the core here:
                    // `self.raw.step(envelope)`.
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            // The core has no clock. It counts ticks, and starts an election if it has not heard from a
            // leader for some ticks. This compares the time in each turn of the loop. If it only ticked after
            // a receive timeout, steady input would stop the clock.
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
            // The entry is only in the log so far. It is committed when the core returns it in
            // `Ready::committed_entries`.
            Ok(Proposed::Appended(id)) => drop(self.waiting.insert(id, callback)),
            // The command was forwarded to the leader, and `Ready::forwards` would contain the result. This
            // cannot happen in a cluster of one node.
            Ok(Proposed::Forwarded(_)) => {}
            Err(error) => callback(Err(error)),
        }
    }

    /// Sends, writes, applies, and gives the Ready back.
    fn handle_ready(&mut self, ready: Box<Ready>) -> Result<(), Box<dyn Error>> {
        if let Some(leadership) = ready.leadership {
            println!("node: {} in term {}", leadership.role, leadership.term);
        }
        // In a larger cluster, send `ready.messages` here.
        self.storage.write(&ready)?;
        // This log is never compacted. Otherwise, take `ready.restore` here, and replace the state with that
        // snapshot.
        for entry in ready.commands() {
            let command = String::from_utf8_lossy(entry.data()).into_owned();
            println!("node: apply entry {}: {command:?}", entry.id);
            let response = format!("{command:?} is done, as number {}", self.applied.len() + 1);
            self.applied.push(command);
            if let Some(callback) = self.waiting.remove(&entry.id) {
                callback(Ok(response));
            }
        }
        self.raw.advance(ready);
        Ok(())
    }
}
