//! Five `RawNode`s without the runtime. Each runs on its own thread, and channels carry the messages between them.
//!
//! n1 creates the cluster alone. The others start with empty storage, and are added one after another. Then a client
//! writes 100 keys. n1 stops after half of them, and the others elect a new leader and continue.
//!
//! Read `single_mem_node.rs` first: it explains the loop. This example adds messages and changes of membership. It
//! never compacts the log, so it needs no snapshots.
//!
//! Run it with `cargo run --example five_mem_nodes`. It exits by itself.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

use std::{
    collections::BTreeMap,
    error::Error,
    hash::{BuildHasher as _, RandomState},
    mem::take,
    thread,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use quorate::{
    ChangeStep, ConfChange, Config, Entry, EntryId, EntryKind, Envelope, LogIndex, MemStorage, NodeId,
    Proposed, RawNode, Ready, StateRole, StepError, StorageWriter,
};
use slog::{Discard, Logger, o};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The inboxes of all nodes.
type Network = BTreeMap<NodeId, Sender<Input>>;

/// The state machine.
type Store = BTreeMap<String, String>;

const TICK: Duration = Duration::from_millis(20);
const KEYS: usize = 100;

/// Everything that a node receives.
enum Input {
    Message(Envelope),
    /// The node sends `()` when the request is done. It drops the sender if the client has to try again.
    Request(Request, Sender<()>),
    Stop,
}

/// The requests of the client. It is safe to repeat each of them.
#[derive(Clone, Debug)]
enum Request {
    /// A command of the form `key=value`.
    Put(String),
    AddVoter(NodeId),
    /// Done if this node's store has so many keys.
    HasKeys(usize),
}

fn main() -> Result<()> {
    let ids = [1, 2, 3, 4, 5].map(NodeId);
    let channels = ids.map(|id| (id, unbounded()));
    let network: Network = channels.iter().map(|(id, (sender, _))| (*id, sender.clone())).collect();
    let mut threads = Vec::new();
    for (id, (_, inbox)) in channels {
        // The first node starts as the only voter. The others start empty and get the configuration from the log.
        let storage = if id == ids[0] { MemStorage::with_voters([id]) } else { MemStorage::new() };
        let node = Node::new(id, storage, network.clone())?;
        threads.push(thread::spawn(move || node.run(&inbox)));
    }

    for id in &ids[1..] {
        request(&network, &ids, &Request::AddVoter(*id))?;
        println!("client: {id} is a voter");
    }
    for key in 0..KEYS {
        if key == KEYS / 2 {
            println!("client: {key} keys are written; stop n1");
            network[&ids[0]].send(Input::Stop)?;
        }
        request(&network, &ids, &Request::Put(format!("key {key}=value {key}")))?;
    }
    for id in &ids[1..] {
        request(&network, &[*id], &Request::HasKeys(KEYS))?;
        println!("client: {id} has all {KEYS} keys");
    }

    for id in &ids[1..] {
        network[id].send(Input::Stop)?;
    }
    threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a node panicked")?)
}

/// Asks these nodes in turn, until one of them has carried out the request.
fn request(network: &Network, nodes: &[NodeId], request: &Request) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        for id in nodes {
            let (done, outcome) = bounded(1);
            let is_sent = network[id].send(Input::Request(request.clone(), done)).is_ok();
            if is_sent && outcome.recv_timeout(Duration::from_secs(1)).is_ok() {
                return Ok(());
            }
        }
        thread::sleep(TICK);
    }
    Err(format!("no node has carried out {request:?}").into())
}

/// The core, and the parts that its user provides.
struct Node {
    raw: RawNode,
    storage: MemStorage,
    network: Network,
    store: Store,
    /// The clients that wait until their command is applied, by the id of its entry.
    puts: BTreeMap<EntryId, Sender<()>>,
    /// The clients that wait until their change of membership is settled, with the index of its entry.
    changes: Vec<(LogIndex, Sender<()>)>,
}

impl Node {
    fn new(id: NodeId, storage: MemStorage, network: Network) -> Result<Self> {
        // The seed must be different for every node and every start.
        let seed = RandomState::new().hash_one(id);
        // The client looks for the leader itself, so followers refuse its commands.
        let config = Config { forward_proposals: false, ..Config::new(id, seed) };
        let raw = RawNode::new(config, storage.reader(), Logger::root(Discard, o!()))?;
        Ok(Self { raw, storage, network, store: Store::new(), puts: BTreeMap::new(), changes: Vec::new() })
    }

    fn run(mut self, inbox: &Receiver<Input>) -> Result<()> {
        let mut next_tick = Instant::now() + TICK;
        loop {
            match inbox.recv_deadline(next_tick) {
                Ok(Input::Message(envelope)) => match self.raw.step(envelope) {
                    Ok(()) => {}
                    // Only a failure of the storage is a reason to stop.
                    Err(StepError::Storage(error)) => return Err(error.into()),
                    Err(error) => println!("{}: ignored a message: {error}", self.raw.id()),
                },
                Ok(Input::Request(request, done)) => self.on_request(request, done),
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Input::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            // Look at the clock in every turn, because steady input leaves no time for a timeout.
            if Instant::now() >= next_tick {
                self.raw.tick();
                next_tick = Instant::now() + TICK;
            }
            while self.raw.has_ready() {
                let ready = self.raw.ready()?;
                self.handle_ready(ready)?;
            }
            // A change is done when it is settled. Until then, the new voters may be unable to replace this leader.
            let settled = self.raw.settled();
            self.changes.extract_if(.., |(index, _)| *index <= settled).for_each(|(_, done)| answer(&done));
        }
    }

    /// Refusals are normal: this node may not be the leader, or an earlier change may still be under way. `done` is
    /// dropped then, and the client tries again.
    fn on_request(&mut self, request: Request, done: Sender<()>) {
        match request {
            Request::Put(command) => {
                if let Ok(Proposed::Appended(id)) = self.raw.propose(command) {
                    self.puts.insert(id, done);
                }
            }
            // With a long log, add the node as a learner first, and make it a voter when it has caught up.
            Request::AddVoter(node) => {
                if let Ok(id) = self.raw.propose_conf_change(&ConfChange::single(ChangeStep::AddVoter(node)))
                {
                    self.changes.push((id.index, done));
                }
            }
            Request::HasKeys(count) => {
                if self.store.len() == count {
                    answer(&done);
                }
            }
        }
    }

    /// The order is important: see the documentation of [`Ready`].
    fn handle_ready(&mut self, mut ready: Box<Ready>) -> Result<()> {
        if let Some(leadership) = ready.leadership {
            if leadership.role == StateRole::Leader {
                println!("{}: leads term {}, {}", self.raw.id(), leadership.term, self.raw.membership());
            } else {
                // The next leader may commit the entries of the waiting clients, or replace them.
                self.puts.clear();
                self.changes.clear();
            }
        }
        self.send(take(&mut ready.messages));
        self.storage.write(&ready)?;
        self.send(take(&mut ready.messages_after_write));
        for entry in ready.committed_entries.iter().flatten() {
            self.apply(entry)?;
        }
        self.raw.advance(ready);
        Ok(())
    }

    fn send(&self, messages: Vec<Envelope>) {
        for envelope in messages {
            // Messages for a node that has stopped are lost, as on a real network.
            let _lost = self.network[&envelope.to].send(Input::Message(envelope));
        }
    }

    fn apply(&mut self, entry: &Entry) -> Result<()> {
        match entry.kind() {
            EntryKind::Normal => {
                if let Some((key, value)) = str::from_utf8(entry.data())?.split_once('=') {
                    self.store.insert(key.to_owned(), value.to_owned());
                }
                self.puts.remove(&entry.id).iter().for_each(answer);
            }
            // Every node must pass every change to its core. Otherwise it does not know who the voters are.
            EntryKind::ConfChange => {
                let change = ConfChange::from_data(entry.data()).ok_or("the log is damaged")?;
                self.raw.apply_conf_change(&change)?;
            }
            EntryKind::Noop => {}
        }
        Ok(())
    }
}

fn answer(done: &Sender<()>) {
    // The client may have stopped waiting.
    let _gone = done.send(());
}
