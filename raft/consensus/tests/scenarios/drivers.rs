//! Driver mistakes. Each is either harmless or reported as an error; `UsageError` lists them.
//!
//! These tests bypass the harness, which is a correct driver.

use std::collections::BTreeMap;

use harness::{add_learner, add_voter, envelope, remove, run_after};
use quorate_consensus::{
    ChangeStep, ConfChange, Config, EntryId, Envelope, LogIndex, MemStorage, Membership, Message, NodeId,
    RawNode, ReadOutcome, Ready, ReadyError, StateRole, Storage as _, StorageError, StorageWriter as _,
    UsageError, discard_logger,
};

/// A node whose state is the concatenation of all commands.
struct Node {
    raw: RawNode,
    storage: MemStorage,
    state: Vec<u8>,
    /// The state with which each read was answered.
    answers: Vec<Vec<u8>>,
}

impl Node {
    fn start(id: u64, storage: MemStorage, applied: LogIndex) -> Self {
        // No entries stay in memory, so a follower gets a snapshot as soon as the storage is compacted.
        let config = Config { applied, max_log_bytes_in_memory: 0, ..Config::new(NodeId(id)) };
        let raw = RawNode::with_seed(config, storage.clone(), discard_logger(), id).unwrap();
        Self { raw, storage, state: Vec::new(), answers: Vec::new() }
    }

    /// Runs the README's driver loop with its steps in reverse order.
    fn run(&mut self) -> Vec<Envelope> {
        let mut sent = Vec::new();
        while self.raw.has_ready() {
            let mut ready = self.raw.ready().unwrap();
            let answerable = ready.reads.iter().filter(|read| read.outcome != ReadOutcome::Lost);
            self.answers.extend(answerable.map(|_| self.state.clone()));
            self.state.extend(ready.commands().flat_map(|entry| entry.data().clone()));
            if let Some(snapshot) = ready.restore.take() {
                self.state = snapshot.data.to_bytes().unwrap().to_vec();
            }
            self.storage.write(&ready).unwrap();
            sent.append(&mut ready.messages);
            self.raw.advance(ready);
        }
        sent
    }

    fn compact(&mut self, keep: u64) {
        let snapshot = self.raw.create_snapshot(self.raw.applied(), self.state.clone()).unwrap().unwrap();
        self.storage.compact(snapshot, keep).unwrap();
    }

    /// Checks that the node has stopped, and returns why.
    fn usage_error(&mut self) -> UsageError {
        assert!(self.raw.has_ready(), "the loop would not ask for the error");
        assert_eq!(self.raw.persisted_messages().count(), 0);
        let errors = [self.raw.ready(), self.raw.ready()];
        let [Err(ReadyError::Usage(first)), Err(ReadyError::Usage(again))] = errors else {
            panic!("the node goes on: {errors:?}")
        };
        assert_eq!(first, again);
        first
    }
}

struct Cluster(BTreeMap<u64, Node>);

impl Cluster {
    /// Creates three nodes with n1 as the leader. Nodes not in `voters` start with empty storage.
    fn with_voters(voters: &[u64]) -> Self {
        let storage = |id| {
            let first_voters = MemStorage::with_voters(voters.iter().copied().map(NodeId));
            if voters.contains(&id) { first_voters } else { MemStorage::new() }
        };
        let mut cluster =
            Self((1..=3).map(|id| (id, Node::start(id, storage(id), LogIndex::ZERO))).collect());
        cluster.node(1).raw.campaign().unwrap();
        cluster.settle(&[1, 2, 3]);
        cluster
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.0.get_mut(&id).unwrap()
    }

    /// Runs these nodes until they are idle. Returns the messages for the others.
    fn settle(&mut self, ids: &[u64]) -> Vec<Envelope> {
        let mut others = Vec::new();
        while ids.iter().any(|id| self.0[id].raw.has_ready()) {
            for envelope in ids.iter().flat_map(|id| self.node(*id).run()).collect::<Vec<_>>() {
                if ids.contains(&envelope.to.0) {
                    self.node(envelope.to.0).raw.step(envelope).unwrap();
                } else {
                    others.push(envelope);
                }
            }
        }
        others
    }

    fn change(&mut self, step: ChangeStep) -> LogIndex {
        let id = self.node(1).raw.propose_conf_change(&ConfChange::single(step)).unwrap();
        self.settle(&[1, 2, 3]);
        id.index
    }

    /// Gives `to` the messages that n1 and n2 have for it, and lets it handle none of them yet.
    fn deliver_to(&mut self, to: u64) {
        for envelope in self.settle(&[1, 2]) {
            self.node(to).raw.step(envelope).unwrap();
        }
    }

    /// Returns the `Ready` in which n3 gets a new entry.
    fn ready_with_entry(&mut self) -> Box<Ready> {
        self.node(1).raw.propose("a").unwrap();
        self.deliver_to(3);
        self.node(3).raw.ready().unwrap()
    }

    /// Returns the `Ready` in which n3 gets a snapshot with the state "ab".
    fn ready_with_snapshot(&mut self) -> Box<Ready> {
        for command in ["a", "b"] {
            self.node(1).raw.propose(command).unwrap();
            self.settle(&[1, 2]);
        }
        self.node(1).compact(0);
        for _ in 0..20 {
            self.node(1).raw.tick();
            self.deliver_to(3);
            if self.node(3).raw.status().last_index == LogIndex(3) {
                break;
            }
            self.node(3).run().into_iter().for_each(|envelope| self.node(1).raw.step(envelope).unwrap());
        }
        let ready = self.node(3).raw.ready().unwrap();
        assert!(ready.snapshot.is_some() && ready.restore.is_none(), "{ready:?}");
        ready
    }
}

fn voters(ids: &[u64]) -> Membership {
    Membership::of_voters(ids.iter().copied().map(NodeId))
}

#[test]
fn restart_with_applied_changes_and_no_snapshot_keeps_the_members() {
    let mut cluster = Cluster::with_voters(&[1]);
    cluster.change(ChangeStep::AddVoter(NodeId(2)));
    cluster.change(ChangeStep::AddVoter(NodeId(3)));
    for id in 1..=3 {
        let old = cluster.node(id);
        let mut node = Node::start(id, old.storage.clone(), old.raw.status().applied);
        assert_eq!(*node.raw.membership(), voters(&[1, 2, 3]));
        for _ in 0..100 {
            node.raw.tick();
            node.run();
            assert_ne!(node.raw.role(), StateRole::Leader, "n{id} is cut off");
        }
    }
}

#[test]
fn restart_restores_snapshot_without_reapplying_entries() {
    let mut cluster = Cluster::with_voters(&[1]);
    let node = cluster.node(1);
    for command in ["a", "b", "c"] {
        node.raw.propose(command).unwrap();
        node.run();
        if command == "b" {
            node.compact(2);
        }
    }
    let mut node = Node::start(1, node.storage.clone(), LogIndex::ZERO);
    node.run();
    assert_eq!(node.state, b"abc");
}

#[test]
fn restart_behind_snapshot_does_not_reapply_retained_changes() {
    let mut cluster = Cluster::with_voters(&[1]);
    let applied = cluster.change(ChangeStep::AddVoter(NodeId(2)));
    cluster.change(ChangeStep::Remove(NodeId(2)));
    let old = cluster.node(1);
    old.compact(10);
    let mut node = Node::start(1, old.storage.clone(), applied);
    node.run();
    assert_eq!(*node.raw.membership(), voters(&[1]));
}

#[test]
fn removal_is_automatic_and_late_responses_are_ignored() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    cluster.node(1).raw.propose("a").unwrap();
    cluster.node(1).raw.tick();
    cluster.deliver_to(3);
    let late = cluster.node(3).run();
    assert!(late.len() >= 2, "an acknowledgement and an answer to a heartbeat: {late:?}");

    let change = cluster.change(ChangeStep::Remove(NodeId(3)));
    let leader = &mut cluster.node(1).raw;
    assert!(leader.settled() >= change);
    assert_eq!(*leader.membership(), voters(&[1, 2]));
    let expected = leader.status().ignored + late.len() as u64;
    late.into_iter().for_each(|envelope| leader.step(envelope).unwrap());
    assert_eq!(leader.status().ignored, expected);
}

#[test]
fn received_snapshot_is_restored_after_it_is_written() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    let ready = cluster.ready_with_snapshot();
    let node = cluster.node(3);
    node.storage.write(&ready).unwrap();
    node.raw.advance_append_async(&ready);
    assert!(!node.raw.has_ready(), "the write is not reported yet");
    assert_eq!(node.raw.create_snapshot(LogIndex(1), "").unwrap(), None, "the leader's snapshot is later");
    node.raw.on_persist_ready(ready.number);
    node.run();
    assert_eq!(node.state, b"ab");
}

#[test]
fn ignored_restore_is_an_error() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    let ready = cluster.ready_with_snapshot();
    let node = cluster.node(3);
    node.storage.write(&ready).unwrap();
    node.raw.advance(ready);
    let ready = node.raw.ready().unwrap();
    node.raw.advance(ready);
    assert!(matches!(node.usage_error(), UsageError::NotRestored { .. }));
}

#[test]
fn acknowledgement_waits_until_its_write_is_reported() {
    let is_acknowledgement = |envelope: &Envelope| matches!(envelope.message, Message::AppendAccepted { .. });
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    let ready = cluster.ready_with_entry();
    let node = cluster.node(3);
    assert!(!ready.messages.iter().any(is_acknowledgement));
    node.storage.write(&ready).unwrap();
    assert_eq!(node.raw.persisted_messages().count(), 0);
    node.raw.advance(ready);
    assert!(node.run().iter().any(is_acknowledgement), "it was not taken, so the next Ready has it");
}

#[test]
fn duplicate_response_is_queued_once_while_the_disk_hangs() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    cluster.node(1).raw.propose("a").unwrap();
    let append = cluster.settle(&[1]).into_iter().find(|envelope| envelope.to == NodeId(3)).unwrap();
    let (node, mut number) = (cluster.node(3), 0);
    for _ in 0..100 {
        node.raw.step(append.clone()).unwrap();
        let ready = node.raw.ready().unwrap();
        node.storage.write(&ready).unwrap();
        node.raw.advance_append_async(&ready);
        number = ready.number;
    }
    node.raw.on_persist_ready(number);
    assert_eq!(node.raw.persisted_messages().count(), 1);
}

#[test]
fn unwritten_entries_or_snapshot_are_an_error() {
    for take_ready in [Cluster::ready_with_entry, Cluster::ready_with_snapshot] {
        let mut cluster = Cluster::with_voters(&[1, 2, 3]);
        let ready = take_ready(&mut cluster);
        let (node, number) = (cluster.node(3), ready.number);
        node.storage.write(&Ready { hard_state: ready.hard_state, ..Ready::default() }).unwrap();
        node.raw.advance(ready);
        assert_eq!(node.usage_error(), UsageError::NotWritten { number });
    }
}

#[test]
fn unwritten_vote_is_an_error_even_if_a_later_one_is_in_progress() {
    let mut node = Node::start(3, MemStorage::with_voters([1, 2, 3].map(NodeId)), LogIndex::ZERO);
    for candidate in [1, 2] {
        let request =
            Message::VoteRequest { last: EntryId::ZERO, priority: 0, committed: None, transfer: true };
        node.raw.step(envelope(candidate, 3, candidate, request)).unwrap();
        let ready = node.raw.ready().unwrap();
        assert_eq!(ready.hard_state.unwrap().vote, Some(NodeId(candidate)));
        node.raw.advance_append_async(&ready);
    }
    node.raw.on_persist_ready(1);
    assert_eq!(node.usage_error(), UsageError::NotWritten { number: 1 });
}

/// The storage has an older entry at the same index, so the next write leaves no gap.
#[test]
fn skipped_replacement_of_an_entry_is_an_error() {
    for is_one_ready in [false, true] {
        let mut node = Node::start(3, MemStorage::with_voters([1, 2, 3].map(NodeId)), LogIndex::ZERO);
        let append = |term, previous: EntryId| {
            let entries = run_after(previous.index.0, &[term]);
            envelope(term, 3, term, Message::AppendRequest { previous, entries, commit: LogIndex::ZERO })
        };
        node.raw.step(append(1, EntryId::ZERO)).unwrap();
        node.run();
        node.raw.step(append(2, EntryId::ZERO)).unwrap();
        node.storage.set_hard_state(node.raw.hard_state());
        if !is_one_ready {
            let skipped = node.raw.ready().unwrap();
            node.raw.advance_append_async(&skipped);
        }
        node.raw.step(append(2, EntryId::new(2, 1))).unwrap();
        let ready = node.raw.ready().unwrap();
        node.storage.append(&run_after(1, &[2])).unwrap();
        node.raw.advance(ready);
        assert!(matches!(node.usage_error(), UsageError::NotWritten { .. }));
    }
}

#[test]
fn dropped_ready_is_an_error_after_the_next_tick() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    let number = cluster.ready_with_entry().number;
    let node = cluster.node(3);
    node.raw.tick();
    assert_eq!(node.usage_error(), UsageError::NotAdvanced { number });
}

#[test]
fn ready_of_another_node_is_an_error() {
    let [mut one, mut other] = [1, 2].map(|id| Node::start(id, MemStorage::new(), LogIndex::ZERO));
    drop(one.raw.ready().unwrap());
    one.raw.advance(other.raw.ready().unwrap());
    assert_eq!(one.usage_error(), UsageError::UnexpectedReady { number: 1 });
}

#[test]
fn double_advance_or_early_persist_report_is_an_error() {
    let twice = |raw: &mut RawNode, ready: &Ready| raw.advance_append_async(ready);
    let early = |raw: &mut RawNode, ready: &Ready| raw.on_persist_ready(ready.number + 1);
    for mistake in [twice, early] {
        let mut cluster = Cluster::with_voters(&[1, 2, 3]);
        let ready = cluster.ready_with_entry();
        let node = cluster.node(3);
        node.storage.write(&ready).unwrap();
        node.raw.advance_append_async(&ready);
        mistake(&mut node.raw, &ready);
        assert!(matches!(node.usage_error(), UsageError::UnexpectedReady { .. }));
    }
}

#[test]
fn applying_undispatched_entry_is_an_error() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    let ready = cluster.ready_with_entry();
    let node = cluster.node(3);
    node.raw.advance_append_async(&ready);
    node.raw.advance_apply_to(LogIndex(2));
    assert_eq!(node.usage_error(), UsageError::NotDispatched { index: LogIndex(2), dispatched: LogIndex(1) });
}

#[test]
fn repeated_writes_and_reports_are_harmless() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    let ready = cluster.ready_with_entry();
    let node = cluster.node(3);
    for _ in 0..2 {
        node.storage.write(&ready).unwrap();
        node.raw.on_persist_ready(ready.number);
        node.raw.on_persist_ready(1);
        node.raw.advance_apply_to(LogIndex::ZERO);
    }
    node.raw.advance(ready);
    cluster.settle(&[1, 2, 3]);
    assert_eq!(cluster.node(3).state, b"a");
}

#[test]
fn immediately_served_read_sees_latest_write() {
    let mut cluster = Cluster::with_voters(&[1, 2, 3]);
    cluster.node(1).raw.propose("a").unwrap();
    cluster.settle(&[1, 2]);
    // n3 has missed the entry. It learns the index of its read long before the leader notices that.
    cluster.node(3).raw.read_index().unwrap();
    for _ in 0..5 {
        cluster.settle(&[1, 2, 3]);
        cluster.node(1).raw.tick();
    }
    assert_eq!(cluster.node(3).answers, [b"a"]);
}

#[test]
fn create_snapshot_requires_new_dispatched_index() {
    let mut cluster = Cluster::with_voters(&[1]);
    let node = cluster.node(1);
    node.compact(0);
    assert_eq!(node.raw.create_snapshot(LogIndex(1), "").unwrap(), None, "nothing is new");
    let old = node.storage.snapshot().unwrap().unwrap();

    node.raw.propose("a").unwrap();
    let early = node.raw.create_snapshot(LogIndex(2), "a");
    assert!(matches!(early, Err(ReadyError::Usage(UsageError::NotDispatched { .. }))), "{early:?}");
    node.run();
    node.compact(0);
    assert!(matches!(node.storage.compact(old, 0), Err(StorageError::Compacted(_))));
}

#[test]
fn snapshot_at_earlier_index_keeps_membership_and_later_commands() {
    let mut cluster = Cluster::with_voters(&[1]);
    let mut states = Vec::new();
    for (command, step) in [("a", add_voter(2)), ("b", add_learner(3)), ("c", remove(2))] {
        let node = cluster.node(1);
        states.push((node.raw.applied(), node.state.clone(), node.raw.membership().clone()));
        node.raw.propose(command).unwrap();
        cluster.change(step);
    }
    assert_eq!(cluster.node(3).raw.create_snapshot(LogIndex(1), "").unwrap(), None, "it knew no members");
    let node = cluster.node(1);
    for (index, state, membership) in states {
        let snapshot = node.raw.create_snapshot(index, state).unwrap().unwrap();
        assert_eq!(snapshot.membership, membership);
        node.storage.compact(snapshot, 0).unwrap();
        let mut restarted = Node::start(1, node.storage.clone(), LogIndex::ZERO);
        restarted.run();
        assert_eq!(restarted.state, b"abc");
    }
}

/// With reused IDs, a restarted node could mistake a delayed response for a current one.
#[test]
fn restart_with_a_cloned_config_does_not_reuse_request_ids() {
    let config = Config::new(NodeId(2));
    let first_ids = || {
        let storage = MemStorage::with_voters([1, 2, 3].map(NodeId));
        let mut node = RawNode::new(config.clone(), storage, discard_logger()).unwrap();
        node.step(envelope(1, 2, 1, Message::CommitNotice { commit: LogIndex::ZERO })).unwrap();
        (node.read_index().unwrap(), node.propose("a").unwrap())
    };
    let (read, forward) = first_ids();
    let (next_read, next_forward) = first_ids();
    assert_ne!(read, next_read);
    assert_ne!(forward, next_forward);
}
