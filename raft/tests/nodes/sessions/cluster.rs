//! A cluster of three nodes with a counter. Tests can stop and restart each node.

use std::{collections::BTreeMap, io::Read, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::{
    Config, Handle, LogIndex, MemNetwork, MemStorage, Node, NodeId, Options, RestoreError, SnapshotWriter,
    StateMachine, StateRole,
    sessions::{Session, SessionOptions, SessionResponse, Sessions},
};
use slog::{Discard, Logger, o};

pub(crate) use crate::wait::{PATIENCE, eventually, outcome};

const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Counts the commands `increment`. Other commands return the total and do not change it.
#[derive(Default)]
pub(crate) struct Counter {
    total: u64,
}

impl StateMachine for Counter {
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> u64 {
        self.total += u64::from(&**command == b"increment");
        self.total
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }

    fn snapshot(&self) -> SnapshotWriter {
        let total = self.total.to_le_bytes();
        Box::new(move |output| output.write_all(&total))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut total = [0; 8];
        snapshot.read_exact(&mut total)?;
        self.total = u64::from_le_bytes(total);
        Ok(())
    }
}

pub(crate) struct Cluster {
    pub(crate) network: MemNetwork,
    nodes: Mutex<BTreeMap<NodeId, Node<Sessions<Counter>>>>,
    storages: BTreeMap<NodeId, MemStorage>,
    starts: Mutex<u64>,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        let cluster = Self {
            network: MemNetwork::new(),
            nodes: Mutex::default(),
            storages: VOTERS.map(|id| (id, MemStorage::with_voters(VOTERS))).into(),
            starts: Mutex::new(0),
        };
        cluster.start_all();
        cluster
    }

    pub(crate) fn start_all(&self) {
        VOTERS.into_iter().for_each(|id| self.start_node(id));
    }

    /// Starts a node with the contents of its storage.
    pub(crate) fn start_node(&self, id: NodeId) {
        let mut starts = self.starts.lock();
        *starts += 1;
        // The ticks are short, but the election timeout is still long enough for a busy machine. There are many
        // snapshots, so that the data of sessions often have to be restored from them.
        let options = Options {
            tick: Duration::from_millis(20),
            request_timeout: Some(Duration::from_millis(400)),
            compact_after_bytes: 2_000,
            keep_entries: 10,
            ..Options::default()
        };
        let node = Node::start(
            Config::new(id, *starts),
            options,
            Sessions::<Counter>::default(),
            self.storages[&id].clone(),
            self.network.transport(id),
            Logger::root(Discard, o!()),
        );
        let node = node.unwrap();
        self.network.attach(id, node.handle());
        self.nodes.lock().insert(id, node);
    }

    pub(crate) fn stop(&self, id: NodeId) {
        // Release the lock before the node stops, because other threads need it meanwhile.
        let node = self.nodes.lock().remove(&id).unwrap();
        node.stop().unwrap();
    }

    pub(crate) fn stop_all(&self) {
        VOTERS.into_iter().for_each(|id| self.stop(id));
    }

    pub(crate) fn handle(&self, id: NodeId) -> Handle<Sessions<Counter>> {
        self.nodes.lock()[&id].handle()
    }

    /// Waits until the node is running, and returns a handle to it.
    pub(crate) fn running_handle(&self, id: NodeId) -> Handle<Sessions<Counter>> {
        eventually("the node runs", || self.nodes.lock().get(&id).map(Node::handle))
    }

    pub(crate) fn open(&self, id: NodeId) -> Session<Counter> {
        Session::open(self.running_handle(id), SessionOptions::default(), PATIENCE).unwrap()
    }

    /// Waits until one of the running nodes leads and all others know it. Returns the leader.
    pub(crate) fn leader(&self) -> NodeId {
        self.leader_other_than(None)
    }

    /// Like [`leader`](Self::leader), but ignores the node `not`, which may still consider itself the leader.
    pub(crate) fn leader_other_than(&self, not: Option<NodeId>) -> NodeId {
        eventually("somebody leads, and the others know", || {
            let nodes = self.nodes.lock();
            let handles = nodes.iter().filter(|(id, _)| Some(**id) != not);
            let cores: Vec<_> = handles.map(|(_, node)| node.handle().status().core).collect();
            let leader = cores.iter().find(|core| core.role == StateRole::Leader)?;
            cores.iter().all(|core| core.leader == Some(leader.id)).then_some(leader.id)
        })
    }

    pub(crate) fn follower(&self) -> NodeId {
        let leader = self.leader();
        VOTERS.into_iter().find(|id| *id != leader).unwrap()
    }

    /// Proposes a command through a node until the node has applied it. It may be applied several times.
    pub(crate) fn apply(&self, id: NodeId, command: &Bytes) -> SessionResponse<u64> {
        eventually("a command is applied", || outcome(self.handle(id).propose(command.clone())).applied())
    }
}
