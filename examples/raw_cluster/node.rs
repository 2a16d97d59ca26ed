//! A `RawNode` driver loop with a key-value store as its state machine. Works with any storage and network.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Select, Sender};
use quorate_consensus::{
    ChangeStep, ConfChange, Config, EntryId, EntryKind, Envelope, NodeId, Proposed, RawNode, ReadId,
    ReadOutcome, Ready, SnapshotStatus, StateRole, StorageWriter, discard_logger,
};

use crate::Result;

const TICK: Duration = Duration::from_millis(50);
/// Tiny limits, so that even a short run takes snapshots. A real application would compact after many
/// thousands of entries.
pub(crate) const COMPACT_AFTER_ENTRIES: u64 = 10;
const KEEP_ENTRIES: u64 = 2;

pub(crate) enum Input {
    Message(Envelope),
    Unreachable(NodeId),
    SnapshotStatus(NodeId, SnapshotStatus),
    Request(Request, Sender<Reply>),
    Stop,
}

#[derive(Clone, Copy)]
pub(crate) enum Request {
    Put(u64, u64),
    Get(u64),
    Change(ChangeStep),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Reply {
    /// The command was applied, or the membership change is settled.
    Done,
    Value(Option<u64>),
    /// The request was rejected or lost, and will never take effect.
    Failed,
    /// The request may or may not take effect; this node cannot tell.
    Unknown,
}

pub(crate) struct Node<W, S> {
    pub(crate) raw: RawNode,
    storage: W,
    send: S,
    store: BTreeMap<u64, u64>,
    uncompacted_entries: u64,
    snapshots_received: u64,
    // Clients waiting for a reply.
    puts: BTreeMap<EntryId, Sender<Reply>>,
    gets: BTreeMap<ReadId, (u64, Sender<Reply>)>,
    changes: BTreeMap<EntryId, Sender<Reply>>,
}

impl<W: StorageWriter, S: FnMut(&mut Vec<Envelope>)> Node<W, S> {
    /// Creates a node. `send` may drop messages, but must not block.
    pub(crate) fn new(id: NodeId, storage: W, send: S) -> Result<Self> {
        // The client finds the leader itself, so followers reject proposals instead of forwarding them.
        let config = Config { forward_proposals: false, ..Config::new(id) };
        let raw = RawNode::new(config, storage.reader(), discard_logger())?;
        Ok(Self {
            raw,
            storage,
            send,
            store: BTreeMap::new(),
            uncompacted_entries: 0,
            snapshots_received: 0,
            puts: BTreeMap::new(),
            gets: BTreeMap::new(),
            changes: BTreeMap::new(),
        })
    }

    /// Runs the node until it is stopped. Returns the number of snapshots received from leaders.
    pub(crate) fn run(mut self, inbox: &Receiver<Input>) -> Result<u64> {
        let mut next_tick = Instant::now() + TICK;
        loop {
            match receive(inbox, next_tick) {
                Ok(Input::Message(envelope)) => {
                    if let Err(error) = self.raw.step(envelope) {
                        eprintln!("{} rejected a message: {error}", self.raw.id());
                    }
                }
                Ok(Input::Unreachable(node)) => self.raw.report_unreachable(node),
                Ok(Input::SnapshotStatus(node, status)) => self.raw.report_snapshot(node, status),
                Ok(Input::Request(request, client)) => self.on_request(request, client),
                Ok(Input::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(self.snapshots_received),
                Err(RecvTimeoutError::Timeout) => {}
            }
            // Check the clock on every iteration: under steady input, `receive` never times out.
            if Instant::now() >= next_tick {
                self.raw.tick();
                next_tick = Instant::now() + TICK;
            }
            self.handle_readys()?;
        }
    }

    pub(crate) fn on_request(&mut self, request: Request, client: Sender<Reply>) {
        match request {
            Request::Put(key, value) => match self.raw.propose(encode([(&key, &value)])) {
                Ok(Proposed::Appended(id)) => drop(self.puts.insert(id, client)),
                Ok(Proposed::Forwarded(_)) => reply(&client, Reply::Unknown),
                Err(_) => reply(&client, Reply::Failed),
            },
            Request::Get(key) => match self.raw.read_index() {
                Ok(id) => drop(self.gets.insert(id, (key, client))),
                Err(_) => reply(&client, Reply::Failed),
            },
            Request::Change(step) => match self.raw.propose_conf_change(&ConfChange::single(step)) {
                Ok(id) => drop(self.changes.insert(id, client)),
                Err(_) => reply(&client, Reply::Failed),
            },
        }
    }

    pub(crate) fn handle_readys(&mut self) -> Result<()> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready()?;
            (self.send)(&mut ready.messages);
            self.storage.write(&ready)?;
            self.restore(&mut ready)?;
            self.apply(&ready);
            self.answer_reads(&ready);
            self.raw.advance(ready);
        }
        self.answer_changes();
        self.compact()
    }

    fn restore(&mut self, ready: &mut Ready) -> Result<()> {
        self.snapshots_received += u64::from(ready.snapshot.is_some());
        if let Some(snapshot) = ready.restore.take() {
            self.store = decode(&snapshot.data.to_bytes()?).collect();
            self.uncompacted_entries = 0;
            // There is no way to tell which pending proposals the snapshot includes.
            while let Some((_, client)) = self.puts.pop_first() {
                reply(&client, Reply::Unknown);
            }
        }
        Ok(())
    }

    fn apply(&mut self, ready: &Ready) {
        for entry in ready.committed_entries.iter().flatten() {
            if entry.kind() == EntryKind::Normal {
                self.store.extend(decode(entry.data()));
            }
            self.uncompacted_entries += 1;
            // Entry IDs are ordered by term, then index, so a proposal with a lower ID can no longer commit.
            while let Some(put) = self.puts.first_entry().filter(|put| *put.key() <= entry.id) {
                let (id, client) = put.remove_entry();
                reply(&client, if id == entry.id { Reply::Done } else { Reply::Failed });
            }
        }
    }

    fn answer_reads(&mut self, ready: &Ready) {
        for read in &ready.reads {
            let Some((key, client)) = self.gets.remove(&read.id) else { continue };
            match read.outcome {
                ReadOutcome::At(_) => reply(&client, Reply::Value(self.store.get(&key).copied())),
                ReadOutcome::Lost => reply(&client, Reply::Failed),
            }
        }
    }

    fn answer_changes(&mut self) {
        self.changes.retain(|id, client| {
            // If the term changed, another entry may have overwritten this index.
            let is_same_term = self.raw.hard_state().term == id.term;
            let is_settled = is_same_term && self.raw.settled() >= id.index;
            let is_pending = is_same_term && !is_settled && self.raw.role() == StateRole::Leader;
            if !is_pending {
                reply(client, if is_settled { Reply::Done } else { Reply::Unknown });
            }
            is_pending
        });
    }

    fn compact(&mut self) -> Result<()> {
        if self.uncompacted_entries >= COMPACT_AFTER_ENTRIES
            && let Some(snapshot) = self.raw.create_snapshot(self.raw.applied(), encode(&self.store))?
        {
            let last = snapshot.last.index;
            self.storage.compact(snapshot, KEEP_ENTRIES)?;
            self.raw.release_entries(last);
            self.uncompacted_entries = 0;
        }
        Ok(())
    }
}

fn reply(client: &Sender<Reply>, reply: Reply) {
    // The client may have stopped waiting.
    let _ = client.try_send(reply);
}

/// Encodes key-value pairs: a single pair for a command, or all of them for a snapshot.
fn encode<'a>(pairs: impl IntoIterator<Item = (&'a u64, &'a u64)>) -> Vec<u8> {
    pairs.into_iter().flat_map(|(key, value)| [key, value]).flat_map(|number| number.to_le_bytes()).collect()
}

fn decode(bytes: &[u8]) -> impl Iterator<Item = (u64, u64)> {
    let (pairs, _) = bytes.as_chunks().0.as_chunks();
    pairs.iter().map(|[key, value]| (u64::from_le_bytes(*key), u64::from_le_bytes(*value)))
}

/// Waits for the next input. `Receiver::recv_deadline` would first yield the CPU, which is slow on a busy host.
fn receive(inbox: &Receiver<Input>, deadline: Instant) -> Result<Input, RecvTimeoutError> {
    let mut select = Select::new();
    select.recv(inbox);
    Ok(select.select_deadline(deadline).map_err(|_| RecvTimeoutError::Timeout)?.recv(inbox)?)
}
