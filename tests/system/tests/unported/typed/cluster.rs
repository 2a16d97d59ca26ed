//! A cluster of three nodes. Each of them can run a different version of a queue.

use std::{collections::BTreeMap, time::Duration};

use quorate::{
    NodeId, Replicated,
    consensus::{Config, MemStorage},
    node::{Node, Options},
    transport::MemNetwork,
    typed::Typed,
};
use serde::{Deserialize, Serialize};
use slog::{Discard, Logger, o};

pub(crate) use crate::wait::{PATIENCE, eventually};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct OldQueue(pub(crate) Vec<String>);

#[derive(Serialize, Deserialize)]
pub(crate) enum OldCommand {
    Add(String),
    Take,
    Unfit(Unfit),
}

/// A small `Long` would be decoded as a `Short`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Unfit {
    Short(u8),
    Long(u64),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct NewQueue(pub(crate) Vec<String>);

#[derive(Serialize, Deserialize)]
pub(crate) enum NewCommand {
    Add(String),
    Take,
    Unfit(Unfit),
    Clear,
}

/// The reply to each command is the number of jobs after it.
impl Replicated for OldQueue {
    type Command = OldCommand;
    type Reply = usize;

    fn apply(&mut self, command: OldCommand) -> usize {
        match command {
            OldCommand::Add(job) => self.0.push(job),
            OldCommand::Take => drop(self.0.pop()),
            OldCommand::Unfit(_) => {}
        }
        self.0.len()
    }
}

impl Replicated for NewQueue {
    type Command = NewCommand;
    type Reply = usize;

    fn apply(&mut self, command: NewCommand) -> usize {
        match command {
            NewCommand::Add(job) => self.0.push(job),
            NewCommand::Take => drop(self.0.pop()),
            NewCommand::Unfit(_) => {}
            NewCommand::Clear => self.0.clear(),
        }
        self.0.len()
    }
}

pub(crate) struct Cluster {
    network: MemNetwork,
    storages: BTreeMap<NodeId, MemStorage>,
    options: Options,
    /// The only node that starts elections, if it is set.
    leader: Option<NodeId>,
    starts: u64,
}

/// Options with short ticks. The election timeout is still long enough for a busy machine.
pub(crate) fn options() -> Options {
    Options { tick: Duration::from_millis(20), ..Options::default() }
}

impl Cluster {
    pub(crate) fn new(options: Options) -> Self {
        let voters = [1, 2, 3].map(NodeId);
        let storages = voters.map(|id| (id, MemStorage::with_voters(voters))).into();
        Self { network: MemNetwork::new(), storages, options, leader: None, starts: 0 }
    }

    /// Like [`new`](Self::new), but only `leader` can be elected.
    pub(crate) fn led_by(leader: u64, options: Options) -> Self {
        Self { leader: Some(NodeId(leader)), ..Self::new(options) }
    }

    /// Starts a node with the contents of its storage.
    pub(crate) fn start<R: Replicated + Default>(&mut self, id: u64) -> Node<Typed<R>> {
        let id = NodeId(id);
        self.starts += 1;
        // A follower that lags behind must get its entries from storage.
        let mut config = Config { max_log_bytes_in_memory: 0, ..Config::new(id, self.starts) };
        if let Some(leader) = self.leader {
            // Without CheckQuorum, the leader does not step down on a busy machine.
            config.check_quorum = false;
            config.election_ticks = if leader == id { config.election_ticks } else { 100_000 };
        }
        let node = Node::start(
            config,
            self.options.clone(),
            Typed::<R>::default(),
            self.storages[&id].clone(),
            self.network.transport(id),
            Logger::root(Discard, o!()),
        );
        let node = node.unwrap();
        self.network.attach(id, node.handle());
        node
    }
}
