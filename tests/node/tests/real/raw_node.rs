//! Tests restarting a bare [`RawNode`] on a [`DiskStorage`], without the runtime.

use std::path::Path;

use quorate_consensus::{
    Bytes, ChangeStep, ConfChange, Config, Envelope, LogIndex, Membership, NodeId, RawNode, Snapshot,
    StateRole, Storage, StorageWriter, discard_logger,
};
use quorate_log::{DiskLog, DiskOptions, DiskStorage};
use quorate_node::GroupId;

struct Node {
    raw: RawNode,
    storage: DiskStorage,
    restored: Vec<Snapshot>,
    commands: Vec<Bytes>,
}

impl Node {
    fn open(directory: &Path, id: u64, initial: Membership, applied: LogIndex) -> Self {
        let options = DiskOptions { segment_bytes: DiskOptions::SEGMENT_BYTES_MIN, ..DiskOptions::default() };
        let directory = directory.join(id.to_string());
        let log = DiskLog::open(directory, options, discard_logger()).unwrap();
        let storage = log.group(GroupId::DEFAULT, NodeId(id), initial).unwrap();
        let config = Config { applied, ..Config::new(NodeId(id)) };
        let raw = RawNode::with_seed(config, storage.reader(), discard_logger(), id).unwrap();
        Self { raw, storage, restored: Vec::new(), commands: Vec::new() }
    }

    /// Handles all `Ready`s, and returns the messages to send.
    fn run(&mut self) -> Vec<Envelope> {
        let mut messages = Vec::new();
        while self.raw.has_ready() {
            let mut ready = self.raw.ready().unwrap();
            messages.append(&mut ready.messages);
            self.storage.write(&ready).unwrap();
            if let Some(snapshot) = ready.restore.take() {
                assert!(self.commands.is_empty(), "the snapshot comes before all entries");
                self.restored.push(*snapshot);
            }
            self.commands.extend(ready.commands().map(|entry| entry.data().clone()));
            self.raw.advance(ready);
        }
        messages
    }
}

fn first_voters() -> Membership {
    Membership::of_voters([NodeId(1)])
}

/// Lets ten election timeouts pass. Messages to other nodes than these are lost.
fn run(nodes: &mut [Node]) {
    for _ in 0..10 * Config::new(NodeId(1)).election_ticks {
        nodes.iter_mut().for_each(|node| node.raw.tick());
        while nodes.iter().any(|node| node.raw.has_ready()) {
            for envelope in nodes.iter_mut().flat_map(Node::run).collect::<Vec<_>>() {
                if let Some(node) = nodes.iter_mut().find(|node| node.raw.id() == envelope.to) {
                    node.raw.step(envelope).unwrap();
                }
            }
        }
    }
}

/// The storage records only the initial voters. A node that used that membership would elect itself as a
/// second leader.
#[test]
fn restart_with_applied_and_without_a_snapshot_keeps_the_membership() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = vec![Node::open(directory.path(), 1, first_voters(), LogIndex::ZERO)];
    run(&mut nodes);
    for id in [2, 3] {
        nodes.push(Node::open(directory.path(), id, Membership::default(), LogIndex::ZERO));
        nodes[0].raw.propose_conf_change(&ConfChange::single(ChangeStep::AddVoter(NodeId(id)))).unwrap();
        run(&mut nodes);
    }
    nodes[0].raw.propose("before").unwrap();
    run(&mut nodes);

    let (applied, commands) = (nodes[0].raw.status().applied, nodes.remove(0).commands);
    nodes.insert(0, Node { commands, ..Node::open(directory.path(), 1, first_voters(), applied) });
    assert!(nodes[0].storage.reader().snapshot().unwrap().is_none());
    assert_eq!(*nodes[0].raw.membership(), Membership::of_voters([1, 2, 3].map(NodeId)));

    let (cut_off, majority) = nodes.split_at_mut(1);
    run(cut_off);
    assert_ne!(cut_off[0].raw.role(), StateRole::Leader);
    assert!(cut_off[0].raw.propose("alone").is_err());
    run(majority);
    majority[0].raw.propose("after").unwrap();
    run(majority);

    run(&mut nodes);
    for node in &nodes {
        assert_eq!(node.commands, ["before", "after"], "{}", node.raw.id());
    }
}

/// The log still has entries that the snapshot contains. They must not be applied a second time.
#[test]
fn restart_with_empty_state_restores_the_snapshot_and_skips_its_entries() {
    let directory = tempfile::tempdir().unwrap();
    let open = || Node::open(directory.path(), 1, first_voters(), LogIndex::ZERO);
    let mut node = open();
    node.raw.campaign().unwrap();
    node.run();
    node.raw.propose_all(["a", "b", "c"].map(Bytes::from).into()).unwrap();
    node.run();
    let snapshot = node.raw.create_snapshot(node.raw.applied(), "abc").unwrap().unwrap();
    let last = snapshot.last;
    node.storage.compact(snapshot, 2).unwrap();
    node.raw.propose("d").unwrap();
    node.run();
    drop(node);

    let mut node = open();
    assert_eq!(node.storage.reader().first_index().unwrap(), last.index.previous());
    // The last commit index need not be durable, so "d" may be committed again only after an election.
    run(std::slice::from_mut(&mut node));
    let [restored] = &node.restored[..] else { panic!("restored {:?}", node.restored) };
    assert_eq!((restored.last, restored.data.to_bytes().unwrap()), (last, "abc".into()));
    assert_eq!(node.commands, ["d"]);
}
