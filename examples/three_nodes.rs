//! Three nodes with the runtime and a network within this process. The leader fails, and the others continue.
//!
//! Run it with `cargo run --example three_nodes`. It exits by itself.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

use std::{
    collections::BTreeMap,
    error::Error,
    io::{self, Read},
    thread,
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    Config, LogIndex, MemNetwork, MemStorage, Node, NodeId, Options, Outcome, RestoreError, SnapshotWriter,
    StateMachine, StateRole,
};
use slog::{Discard, Logger, o};

/// The replicated state: a number to which commands add.
#[derive(Default)]
struct Counter {
    total: i64,
}

impl StateMachine for Counter {
    /// The total after the command, or `None` if the command was invalid.
    type Response = Option<i64>;
    type Query = ();
    type Answer = i64;

    /// Every node calls this for every command, in the same order. It must be deterministic, so it must not use the
    /// clock, random numbers, or other external input.
    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> Option<i64> {
        let amount: i64 = std::str::from_utf8(command).ok()?.parse().ok()?;
        self.total = self.total.checked_add(amount)?;
        Some(self.total)
    }

    fn query(&self, (): ()) -> i64 {
        self.total
    }

    /// The snapshot replaces the old entries of the log when it is compacted.
    fn snapshot(&self) -> SnapshotWriter {
        let total = self.total;
        Box::new(move |output| write!(output, "{total}"))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        self.total = io::read_to_string(snapshot)?.parse().map_err(RestoreError::new)?;
        Ok(())
    }
}

type Group = BTreeMap<NodeId, Node<Counter>>;

const PATIENCE: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let mut group = start_group([1, 2, 3].map(NodeId))?;

    let leader = wait_for_leader(&group);
    println!("{leader} leads");
    println!("10 through the leader: the total is {}", add(&group, leader, 10)?);

    // You can send commands to any node. Followers forward them to the leader.
    let follower = other_than(&group, leader)?;
    println!("5 through {follower}, a follower: the total is {}", add(&group, follower, 5)?);

    // Dropping a node is like a crash: it does not inform the others.
    if let Some(node) = group.remove(&leader) {
        node.stop()?;
    }
    println!("{leader} is stopped");

    // Two of three nodes are a majority. They elect a new leader, and no committed command is lost.
    let next = wait_for_leader(&group);
    println!("{next} leads");
    println!("1 more through {next}: the total is {}", add(&group, next, 1)?);

    // A query is not written to the log, but is still linearizable on every node.
    for (id, node) in &group {
        match node.handle().query(()).wait(PATIENCE)? {
            Outcome::Applied(total) => println!("{id} answers: {total}"),
            Outcome::NotAccepted(refusal) => return Err(refusal.into()),
            Outcome::Unknown(reason) => return Err(reason.to_string().into()),
        }
    }

    // A single node is not a majority of three, so it refuses commands.
    if let Some(node) = group.remove(&next) {
        node.stop()?;
    }
    let last = other_than(&group, next)?;
    println!("{next} is stopped, and {last} is alone: {}", describe(&group, last, 1)?);
    Ok(())
}

/// Starts a node for each id, all on one network.
fn start_group(ids: [NodeId; 3]) -> Result<Group, Box<dyn Error>> {
    let network = MemNetwork::new();
    let mut group = Group::new();
    for id in ids {
        // Two nodes with the same seed would start their elections at the same time.
        let config = Config::new(id, 1000 + id.0);
        // This storage is in memory, so the node must never be restarted with the same id.
        let storage = MemStorage::with_voters(ids);
        let (options, logger) = (Options::default(), Logger::root(Discard, o!()));
        let node = Node::start(config, options, Counter::default(), storage, network.transport(id), logger)?;
        // From now on, the node receives messages.
        network.attach(id, node.handle());
        group.insert(id, node);
    }
    Ok(group)
}

/// Waits until there is a leader, and all nodes know it.
fn wait_for_leader(group: &Group) -> NodeId {
    loop {
        let cores: Vec<_> = group.values().map(|node| node.handle().status().core).collect();
        let leader = cores.iter().find(|core| core.role == StateRole::Leader).map(|core| core.id);
        if let Some(leader) = leader.filter(|_| cores.iter().all(|core| core.leader == leader)) {
            return leader;
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn other_than(group: &Group, not: NodeId) -> Result<NodeId, Box<dyn Error>> {
    group.keys().copied().find(|id| *id != not).ok_or_else(|| "the group has only one node".into())
}

/// Adds to the total through node `id`, and returns the new total.
fn add(group: &Group, id: NodeId, amount: i64) -> Result<i64, Box<dyn Error>> {
    let node = group.get(&id).ok_or("no such node")?;
    loop {
        match node.handle().propose(amount.to_string()).wait(PATIENCE)? {
            Outcome::Applied(total) => return total.ok_or_else(|| "the total is out of range".into()),
            // The command certainly had no effect, so it is safe to retry it when there is a new leader.
            Outcome::NotAccepted(refusal) => println!("  {refusal}"),
            // The command may have taken effect, so a retry could add the amount twice. To retry safely, use a session
            // (`quorate::sessions`).
            Outcome::Unknown(reason) => return Err(reason.to_string().into()),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Adds to the total through node `id`, and describes the result.
fn describe(group: &Group, id: NodeId, amount: i64) -> Result<String, Box<dyn Error>> {
    let node = group.get(&id).ok_or("no such node")?;
    Ok(match node.handle().propose(amount.to_string()).wait(PATIENCE)? {
        Outcome::Applied(total) => format!("applied, {total:?}"),
        Outcome::NotAccepted(refusal) => refusal.to_string(),
        Outcome::Unknown(reason) => format!("unknown: {reason}"),
    })
}
