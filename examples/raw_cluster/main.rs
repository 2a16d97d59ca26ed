//! A cluster of `RawNode`s that needs only the core, `quorate-log` and `crossbeam-channel`. Each node has a
//! thread, a channel and a log.
//!
//! `node.rs` contains the driver loop, and this file provides the log, the network and a client. The tests
//! run the same loop with custom storage (`storage.rs`) and over TCP (`tcp.rs`). See `docs/guide/raw_node.md`
//! for a walkthrough.
//!
//! Run it with `cargo run --example raw_cluster`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod node;

use std::{
    collections::BTreeMap,
    env, fs,
    hash::{BuildHasher as _, RandomState},
    path::Path,
    sync::{Arc, PoisonError, RwLock},
    thread,
    time::Duration,
};

use crossbeam_channel::{Sender, bounded};
use node::{COMPACT_AFTER_ENTRIES, Input, Node, Reply, Request};
use quorate_consensus::{
    ChangeStep, Envelope, Membership, Message, NodeId, SnapshotStatus, StorageWriter, discard_logger,
};
use quorate_log::{DiskLog, DiskOptions, DiskStorage, GroupId};

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;
type Network = Arc<RwLock<BTreeMap<NodeId, Sender<Input>>>>;
/// A running node's inbox and thread.
type Running = (Sender<Input>, thread::JoinHandle<Result<u64>>);

fn main() -> Result<()> {
    let data = env::temp_dir().join(format!("raw_cluster-{:x}", RandomState::new().hash_one(0)));
    fs::create_dir(&data)?;
    run_with_channels(|id, initial| open_log(&data.join(id.to_string()), id, initial))?;
    Ok(fs::remove_dir_all(data)?)
}

/// Opens the log in `directory`, or creates one with the `initial` membership.
fn open_log(directory: &Path, id: NodeId, initial: &Membership) -> Result<DiskStorage> {
    let options = DiskOptions { segment_bytes: 1 << 20, ..DiskOptions::default() };
    let log = DiskLog::open(directory, options, discard_logger())?;
    Ok(log.group(GroupId::DEFAULT, id, initial.clone())?)
}

fn run_with_channels<W: StorageWriter + Send + 'static>(
    open: impl Fn(NodeId, &Membership) -> Result<W>,
) -> Result<()> {
    let network = Network::default();
    run_scenario(|id, initial| {
        let (sender, inbox) = bounded(4096);
        network.write().unwrap_or_else(PoisonError::into_inner).insert(id, sender.clone());
        let network = Arc::clone(&network);
        let node = Node::new(id, open(id, initial)?, move |messages| send(&network, messages))?;
        Ok((sender, thread::spawn(move || node.run(&inbox))))
    })
}

/// Delivers messages. As on a real network, those for a stopped or overloaded node are dropped.
fn send(network: &Network, messages: &mut Vec<Envelope>) {
    let inboxes = network.read().unwrap_or_else(PoisonError::into_inner);
    let deliver = |to, input| inboxes.get(&to).is_some_and(|inbox| inbox.try_send(input).is_ok());
    for envelope in messages.drain(..) {
        let from = envelope.from;
        let to = envelope.to;
        let is_snapshot = matches!(envelope.message, Message::SnapshotRequest { .. });
        let has_arrived = deliver(to, Input::Message(envelope));
        if is_snapshot {
            let status = if has_arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            deliver(from, Input::SnapshotStatus(to, status));
        } else if !has_arrived {
            deliver(from, Input::Unreachable(to));
        }
    }
}

/// Runs the demo. `start` starts a node from its storage, creating that with the given membership if needed.
fn run_scenario(mut start: impl FnMut(NodeId, &Membership) -> Result<Running>) -> Result<()> {
    let [n1, n2, n3, n4] = [1, 2, 3, 4].map(NodeId);
    let mut cluster = Cluster(BTreeMap::new());
    let first = Membership::of_voters([n1, n2, n3]);
    cluster.0.extend([(n1, start(n1, &first)?), (n2, start(n2, &first)?), (n3, start(n3, &first)?)]);
    let leader = cluster.execute(Request::Put(0, 100))?;
    let (follower, other) = if leader == n3 { (n2, n3) } else { (n3, n2) };
    assert_eq!(cluster.get(follower, 0)?, Some(100));
    println!("{leader} was elected and applied a write, and a read on the follower {follower} saw it");

    cluster.stop(follower)?;
    let keys = 3 * COMPACT_AFTER_ENTRIES;
    for key in 0..keys {
        cluster.execute(Request::Put(key, key * key))?;
    }
    cluster.0.insert(follower, start(follower, &first)?);
    assert_eq!(cluster.get(follower, 0)?, Some(0));
    assert!(cluster.stop(follower)? > 0, "{follower} did not receive a snapshot");
    println!("{follower} was stopped, missed {keys} writes, and caught up from a snapshot after restarting");

    cluster.stop(n1)?;
    cluster.stop(other)?;
    cluster.0.extend([(n1, start(n1, &first)?), (n2, start(n2, &first)?), (n3, start(n3, &first)?)]);
    for key in 0..keys {
        assert_eq!(cluster.get(follower, key)?, Some(key * key));
    }
    println!("all nodes were restarted and recovered all {keys} keys from disk");

    cluster.0.insert(n4, start(n4, &Membership::default())?);
    cluster.execute(Request::Change(ChangeStep::AddLearner(n4)))?;
    // This read completes only once the learner has caught up.
    assert_eq!(cluster.get(n4, 5)?, Some(25));
    cluster.execute(Request::Change(ChangeStep::AddVoter(n4)))?;
    cluster.execute(Request::Change(ChangeStep::Remove(n1)))?;
    cluster.stop(n1)?;
    println!("{n4} joined with empty storage, and {n1} was removed");

    cluster.stop(n2)?;
    cluster.execute(Request::Put(5, 500))?;
    assert_eq!((cluster.get(n3, 5)?, cluster.get(n4, 5)?), (Some(500), Some(500)));
    println!("{n2} was stopped too, but {n3} and {n4} now form a quorum and kept serving requests");
    cluster.stop(n3)?;
    cluster.stop(n4)?;
    Ok(())
}

/// The running nodes. Also acts as their client.
struct Cluster(BTreeMap<NodeId, Running>);

impl Cluster {
    /// Tries each node in turn until the request succeeds, and returns the leader that served it. Retrying
    /// after `Reply::Unknown` is safe only because there is a single client and its requests are idempotent.
    fn execute(&mut self, request: Request) -> Result<NodeId> {
        loop {
            for id in self.0.keys().copied().collect::<Vec<_>>() {
                if self.ask(id, request)? == Reply::Done {
                    return Ok(id);
                }
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn get(&mut self, id: NodeId, key: u64) -> Result<Option<u64>> {
        loop {
            if let Reply::Value(value) = self.ask(id, Request::Get(key))? {
                return Ok(value);
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn ask(&mut self, id: NodeId, request: Request) -> Result<Reply> {
        let (client, reply) = bounded(1);
        drop(self.0[&id].0.send(Input::Request(request, client)));
        // A request is dropped only if the node's thread exited. `stop` returns the cause.
        reply.recv().or_else(|error| self.stop(id).and(Err(error.into())))
    }

    /// Stops a node and returns the number of snapshots it received since it started.
    fn stop(&mut self, id: NodeId) -> Result<u64> {
        let (inbox, thread) = self.0.remove(&id).ok_or("the node is not running")?;
        drop(inbox.send(Input::Stop));
        thread.join().map_err(|_| "the node panicked")?
    }
}

#[cfg(test)]
mod storage;
#[cfg(test)]
mod tcp;
#[cfg(test)]
mod tests;
