//! A cluster whose state machines keep a journal that the test can read.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::{
    NodeId,
    consensus::{Config, LogIndex, MemStorage, SnapshotWriter, StateRole},
    node::{Handle, Node, Options, Outcome, RestoreError, StateMachine},
    transport::MemNetwork,
};
use slog::{Discard, Logger, o};

pub(crate) use crate::wait::{PATIENCE, eventually, outcome};

/// Records every command in order. The command `panic` makes it panic.
#[derive(Clone, Default)]
pub(crate) struct Journal {
    lines: Arc<Mutex<Vec<String>>>,
}

impl Journal {
    pub(crate) fn lines(&self) -> Vec<String> {
        self.lines.lock().clone()
    }
}

impl StateMachine for Journal {
    type Response = usize;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> usize {
        assert_ne!(&**command, b"panic", "it was told to");
        let mut lines = self.lines.lock();
        lines.push(String::from_utf8_lossy(command).into_owned());
        lines.len()
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.lines()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let lines = self.lines();
        Box::new(move |output| lines.iter().try_for_each(|line| writeln!(output, "{line}")))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        *self.lines.lock() = io::read_to_string(snapshot)?.lines().map(str::to_owned).collect();
        Ok(())
    }
}

pub(crate) struct Cluster {
    pub(crate) network: MemNetwork,
    pub(crate) journals: BTreeMap<NodeId, Journal>,
    nodes: BTreeMap<NodeId, Node<Journal>>,
    storages: BTreeMap<NodeId, MemStorage>,
    options: Options,
    starts: u64,
}

/// Options with short ticks. The election timeout is still long enough for a busy machine.
pub(crate) fn options() -> Options {
    Options { tick: Duration::from_millis(20), ..Options::default() }
}

impl Cluster {
    /// Starts a cluster of the nodes 1 to `size`.
    pub(crate) fn start(size: u64, options: Options) -> Self {
        Self::of(&(1..=size).map(NodeId).collect::<Vec<_>>(), options)
    }

    /// Starts a cluster of these nodes.
    pub(crate) fn of(voters: &[NodeId], options: Options) -> Self {
        let storage = |id: &NodeId| (*id, MemStorage::with_voters(voters.to_vec()));
        let storages = voters.iter().map(storage).collect();
        let network = MemNetwork::new();
        let (journals, nodes) = (BTreeMap::new(), BTreeMap::new());
        let mut cluster = Self { network, journals, nodes, storages, options, starts: 0 };
        voters.iter().for_each(|id| cluster.start_node(*id));
        cluster
    }

    /// Starts a node with the contents of its storage and an empty state machine. Three consecutive nodes use three
    /// different kinds of threads for their state machines.
    pub(crate) fn start_node(&mut self, id: NodeId) {
        self.starts += 1;
        let options = self.options.clone();
        let mut config = Config::new(id, self.starts);
        config.max_log_bytes_in_memory = 0;
        // This network reports whether a snapshot has arrived, so the leader needs no timeout for it.
        config.overrides.snapshot_ticks = Some(u32::MAX);
        let journal = Journal::default();
        let node = Node::start(
            config,
            options,
            journal.clone(),
            self.storages[&id].clone(),
            self.network.transport(id),
            Logger::root(Discard, o!()),
        );
        let node = node.unwrap();
        self.network.attach(id, node.handle());
        self.journals.insert(id, journal);
        self.nodes.insert(id, node);
    }

    /// Starts a node that is not a member yet. Its storage is empty.
    pub(crate) fn join(&mut self, id: NodeId) {
        self.storages.insert(id, MemStorage::new());
        self.start_node(id);
    }

    /// Removes the node from this struct, and returns it.
    pub(crate) fn take(&mut self, id: NodeId) -> Node<Journal> {
        self.nodes.remove(&id).unwrap()
    }

    pub(crate) fn handle(&self, id: NodeId) -> Handle<Journal> {
        self.nodes[&id].handle()
    }

    /// Waits until one node leads and all others know it. Returns the leader.
    pub(crate) fn leader(&self) -> NodeId {
        self.leader_other_than(None)
    }

    /// Like [`leader`](Self::leader), but ignores the node `not`, which may still consider itself the leader.
    pub(crate) fn leader_other_than(&self, not: Option<NodeId>) -> NodeId {
        eventually("somebody leads, and the others know", || {
            let handles = self.nodes.iter().filter(|(id, _)| Some(**id) != not);
            let cores: Vec<_> = handles.map(|(_, node)| node.handle().status().core).collect();
            let leader = cores.iter().find(|core| core.role == StateRole::Leader)?;
            cores.iter().all(|core| core.leader == Some(leader.id)).then_some(leader.id)
        })
    }

    pub(crate) fn follower(&self) -> NodeId {
        let leader = self.leader();
        self.nodes.keys().copied().find(|id| *id != leader).unwrap()
    }

    /// Proposes a command until it is applied. It is safe to repeat a refused command, because it has no effect.
    pub(crate) fn apply(&self, id: NodeId, command: &'static str) -> usize {
        eventually("a command is applied", || match outcome(self.handle(id).propose(command)) {
            Outcome::Applied(response) => Some(response),
            Outcome::NotAccepted(_) => None,
            Outcome::Unknown(reason) => panic!("{command}: {reason}"),
        })
    }

    /// Waits until the journals of all nodes are equal to that of node `id`, and returns it.
    pub(crate) fn agree_with(&self, id: NodeId) -> Vec<String> {
        eventually("all journals say the same", || {
            let lines = self.journals[&id].lines();
            self.journals.values().all(|journal| journal.lines() == lines).then_some(lines)
        })
    }
}
