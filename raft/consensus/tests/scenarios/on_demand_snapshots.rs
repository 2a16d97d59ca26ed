//! An application that compacts its log without storing snapshots, as described in
//! `docs/guide/from_raft_rs.md`.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use harness::add_learner;
use quorate_consensus::{
    ConfChange, Config, Entries, EntryId, Envelope, LogIndex, MemStorage, Membership, NewError, NodeId,
    RaftState, RawNode, Snapshot, Storage, StorageError, StorageWriter as _, Term, discard_logger,
};

/// A durable state machine that concatenates its commands.
#[derive(Clone)]
struct StateMachine {
    applied: EntryId,
    membership: Membership,
    data: Vec<u8>,
}

#[derive(Clone)]
struct Database {
    /// Holds no snapshot. Entries up to `compacted` are treated as deleted.
    log: MemStorage,
    compacted: LogIndex,
    state: Arc<Mutex<StateMachine>>,
    reports_applied_index: bool,
}

impl Storage for Database {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        let state = self.state();
        let snapshot_index = if self.reports_applied_index { state.applied.index } else { LogIndex::ZERO };
        Ok(RaftState { hard_state: self.log.hard_state(), snapshot_index, membership: state.membership })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        if first <= self.compacted {
            return Err(StorageError::Compacted(first));
        }
        self.log.entries(first, last, max_bytes)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index < self.compacted {
            return Err(StorageError::Compacted(index));
        }
        self.log.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.compacted.next())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.log.last_index()
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let StateMachine { applied, membership, data } = self.state();
        Ok(Some(Snapshot { last: applied, membership, data: Bytes::from(data).into() }))
    }
}

impl Database {
    fn state(&self) -> StateMachine {
        self.state.lock().unwrap().clone()
    }

    fn start_node(&self) -> Result<RawNode, NewError> {
        let mut config = Config::new(NodeId(1));
        config.applied = self.state().applied.index;
        RawNode::with_seed(config, self.clone(), discard_logger(), 1)
    }

    /// Handles all of the node's `Ready`s, and returns their messages.
    fn drive(&mut self, node: &mut RawNode) -> Vec<Envelope> {
        let mut messages = Vec::new();
        while node.has_ready() {
            let mut ready = node.ready().unwrap();
            assert!(ready.restore.is_none(), "a durable state machine needs no snapshot");
            messages.append(&mut ready.messages);
            self.log.write(&ready).unwrap();
            let mut state = self.state();
            for entry in ready.commands() {
                state.data.extend_from_slice(entry.data());
            }
            for change in &ready.conf_changes {
                state.membership = change.result.clone().unwrap();
            }
            if let Some(entry) = ready.committed_entries.iter().flatten().last() {
                state.applied = entry.id;
            }
            *self.state.lock().unwrap() = state;
            node.advance(ready);
        }
        messages
    }
}

/// Returns the database of a sole voter that added a learner, compacted its log, and applied the command "a".
fn compacted_database() -> Database {
    let log = MemStorage::with_voters([NodeId(1)]);
    let membership = log.initial_state().unwrap().membership;
    let state = Arc::new(Mutex::new(StateMachine { applied: EntryId::ZERO, membership, data: Vec::new() }));
    let mut database = Database { log, compacted: LogIndex::ZERO, state, reports_applied_index: true };
    let mut node = database.start_node().unwrap();
    node.campaign().unwrap();
    database.drive(&mut node);
    node.propose_conf_change(&ConfChange::single(add_learner(2))).unwrap();
    database.drive(&mut node);
    database.compacted = node.applied();
    node.propose("a").unwrap();
    database.drive(&mut node);
    database
}

#[test]
fn restart_fails_if_snapshot_index_is_zero() {
    let database = Database { reports_applied_index: false, ..compacted_database() };
    assert!(matches!(database.start_node(), Err(NewError::SnapshotOutsideLog { .. })));
}

#[test]
fn restarted_leader_keeps_its_state_and_sends_an_on_demand_snapshot() {
    let mut database = compacted_database();
    let mut leader = database.start_node().unwrap();
    leader.campaign().unwrap();
    database.drive(&mut leader);
    leader.propose("b").unwrap();

    let mut learner_log = MemStorage::new();
    let mut learner =
        RawNode::with_seed(Config::new(NodeId(2)), learner_log.clone(), discard_logger(), 2).unwrap();
    let mut restored = None;
    for _ in 0..20 {
        leader.tick();
        for message in database.drive(&mut leader) {
            learner.step(message).unwrap();
        }
        while learner.has_ready() {
            let mut ready = learner.ready().unwrap();
            learner_log.write(&ready).unwrap();
            if let Some(snapshot) = ready.restore.take() {
                restored = Some(snapshot.data.to_bytes().unwrap());
            }
            for message in ready.messages.drain(..) {
                leader.step(message).unwrap();
            }
            learner.advance(ready);
        }
    }
    assert_eq!(restored.unwrap(), "ab");
    assert_eq!(learner.applied(), leader.applied());
    assert_eq!(learner.membership(), leader.membership());
}
