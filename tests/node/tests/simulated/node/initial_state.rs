//! Tests that a node's state depends only on its history, and not on the state that a later start passes.

use std::{cell::Cell, io::Read};

use bytes::Bytes;
use quorate_consensus::{
    ChangeStep, ConfChange, EntryId, Membership, Storage as _, StorageError, StorageWriter, WriteSnapshotFn,
};
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{BoxError, ConditionKind, Consistency, Extension, GroupId, Handle, StateMachine};
use quorate_typed::{Replicated, Typed, encode};
use serde::{Deserialize, Serialize};

use super::*;

const N4: NodeId = NodeId(4);

#[derive(Clone, Serialize, Deserialize)]
struct Counter(u64);

impl Replicated for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn query(&self, (): ()) {}
}

type CounterNode = Node<Typed<Counter>>;

fn launch(nodes: &Nodes, id: NodeId, initial: u64) -> CounterNode {
    nodes.launch(id, Typed::new(Counter(initial)))
}

/// Starts three voters with a count of 100, and has node 1 campaign.
fn found(nodes: &Nodes) -> [CounterNode; 3] {
    let voters = [N1, N2, N3].map(|id| launch(nodes, id, 100));
    voters[0].handle().campaign();
    voters
}

#[track_caller]
fn add(node: &CounterNode, amount: u64) -> u64 {
    outcome(node.handle().propose(encode(&amount).unwrap())).into_result().unwrap()
}

#[track_caller]
fn count_at(node: &CounterNode, consistency: Consistency) -> u64 {
    let (sender, count) = std::sync::mpsc::channel();
    let query = Box::new(move |counter: &Counter| sender.send(counter.0).unwrap());
    outcome(node.handle().query_at(query, consistency)).into_result().unwrap();
    count.try_recv().unwrap()
}

#[track_caller]
fn count(node: &CounterNode) -> u64 {
    count_at(node, Consistency::Linearizable)
}

/// Leaves node 1 with the log of a release that took no initial snapshot. The count is 105.
fn old_log() -> Nodes {
    let mut nodes = Nodes::new(1);
    nodes.options.compact_after_bytes = usize::MAX;
    assert_eq!(add(&launch(&nodes, N1, 100), 5), 105);
    nodes.options = Options::default();
    nodes
}

fn snapshot_index(nodes: &Nodes, id: NodeId) -> LogIndex {
    nodes.disk(id).reader().initial_state().unwrap().snapshot_index
}

fn check_restart<W: StorageWriter + 'static>(open: impl Fn() -> W) {
    let start = |initial| {
        let builder = Node::builder(N1).logger(log::to_trace());
        builder.start(Typed::new(Counter(initial)), open(), MemNetwork::new().transport(N1)).unwrap()
    };
    assert_eq!(add(&start(100), 5), 105);
    assert_eq!(count(&start(0)), 105);
}

#[test]
fn restart_with_another_argument_keeps_the_state_in_memory_storage() {
    simulate(|| {
        let storage = MemStorage::with_voters([N1]);
        check_restart(|| storage.clone());
    });
}

#[test]
fn restart_with_another_argument_keeps_the_state_in_the_file_log() {
    simulate(|| {
        check_restart(|| {
            let log = DiskLog::open("/log", DiskOptions::default(), log::to_trace()).unwrap();
            log.group(GroupId::DEFAULT, N1, Membership::of_voters([N1])).unwrap()
        });
    });
}

#[test]
fn each_voter_keeps_the_state_once_it_has_applied_a_command() {
    simulate_seeds(20, || {
        let mut nodes = Nodes::new(3);
        nodes.has_writer = true;
        nodes.disk(N3).set_sync_time(20 * MILLISECOND);
        let voters = found(&nodes);
        assert_eq!(add(&voters[0], 5), 105);
        let index = voters[0].handle().last_applied();
        let mut restarted = Vec::new();
        for node in voters.into_iter().rev() {
            assert_eq!(count_at(&node, Consistency::AtLeast(index)), 105);
            let id = node.handle().id();
            drop(node);
            restarted.push(launch(&nodes, id, 0));
        }
        for node in &restarted {
            assert_eq!(count(node), 105);
        }
    });
}

#[test]
fn follower_applies_no_command_until_its_snapshot_is_installed() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.start_all();
        let follower = nodes.journal(N3);
        follower.snapshot_gate.close();
        nodes.handle(N1).campaign();
        assert_eq!(nodes.apply(N1, "first"), 1);
        sleep(SECOND);
        assert_eq!(nodes.status(N3).core.hard_state.commit, LogIndex(2));
        assert!(follower.lines().is_empty());

        follower.snapshot_gate.open();
        becomes_true(AT_ONCE, "the command is applied", || follower.lines() == ["first"]);
        assert_eq!(snapshot_index(&nodes, N3), LogIndex(1));
    });
}

#[test]
fn first_command_waits_for_no_tick() {
    for has_writer in [false, true] {
        simulate(|| {
            let mut nodes = Nodes::new(3);
            nodes.has_writer = has_writer;
            let voters = found(&nodes);
            assert_eq!(takes(AT_ONCE, || add(&voters[1], 5)), 105);
            assert_eq!(snapshot_index(&nodes, N2), LogIndex(1));
        });
    }
}

#[test]
fn initial_voter_that_starts_late_gets_the_snapshot() {
    simulate(|| {
        let nodes = Nodes::new(3);
        let voters = [N1, N2].map(|id| launch(&nodes, id, 100));
        assert_eq!(add(&voters[0], 5), 105);
        let late = launch(&nodes, N3, 0);
        assert_eq!(add(&late, 1), 106);
        sleep(SECOND);
        assert_eq!(late.handle().status().counters.snapshots_created, 0);
    });
}

type Join = fn(&Handle<Typed<Counter>>) -> Outcome<Membership>;

/// The ways in which a leader can add node 4.
const JOINS: [Join; 4] = [
    |leader| leader.add_learner(N4, TIMEOUT),
    |leader| leader.add_voter(N4, TIMEOUT),
    |leader| outcome(leader.change_membership(ConfChange::single(ChangeStep::AddVoter(N4)))),
    |leader| leader.set_membership(&[N1, N2, N4], &[], TIMEOUT),
];

#[test]
fn joiner_ignores_its_argument() {
    for join in JOINS {
        for (leader, restarts) in [(0, false), (1, false), (0, true)] {
            simulate_seeds(2, || {
                let mut nodes = Nodes::new(3);
                nodes.config.max_log_bytes_in_memory = 1 << 20;
                nodes.add_storage(N4, MemStorage::new());
                let mut voters = found(&nodes);
                assert_eq!(add(&voters[0], 5), 105);
                if restarts {
                    assert_eq!(voters.each_ref().map(count), [105; 3]);
                    drop(voters);
                    voters = [N1, N2, N3].map(|id| launch(&nodes, id, 0));
                }
                let leader = voters[leader].handle();
                wait_until("the chosen node leads", || {
                    for voter in &voters {
                        let _rejected_by_followers = outcome(voter.handle().transfer_leader(leader.id()));
                    }
                    leader.status().core.role == StateRole::Leader
                });
                assert_eq!(voters.each_ref().map(count), [105; 3]);
                let joiner = launch(&nodes, N4, 0);
                join(&leader).into_result().unwrap();
                assert_eq!(count(&joiner), 105);
                assert_eq!(joiner.handle().status().counters.snapshots_created, 0);
            });
        }
    }
}

#[test]
fn joiner_that_is_added_during_the_initial_snapshot_gets_it() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        let founder = Journal::default();
        founder.snapshot_gate.close();
        let leader = nodes.launch(N1, founder.clone());
        founder.snapshot_gate.wait_until_it_blocks();
        nodes.start_node(N2);
        let added = leader.handle().change_membership(ConfChange::single(ChangeStep::AddVoter(N2)));
        sleep(SECOND);
        founder.snapshot_gate.open();
        outcome(added).into_result().unwrap();
        wait_until("n2 restores a snapshot", || nodes.status(N2).counters.snapshots_restored == 1);
    });
}

#[test]
fn old_log_uses_the_argument_until_its_first_snapshot() {
    simulate(|| {
        let nodes = old_log();
        assert_eq!(count(&launch(&nodes, N1, 0)), 5);
        assert_eq!(snapshot_index(&nodes, N1), LogIndex::ZERO, "the wrong argument must leave no trace");

        let node = launch(&nodes, N1, 100);
        assert_eq!(count(&node), 105);
        outcome(node.handle().snapshot()).into_result().unwrap();
        drop(node);
        assert_eq!(count(&launch(&nodes, N1, 0)), 105);
    });
}

#[test]
fn learner_gets_an_old_snapshot_that_left_the_first_entry_in_the_log() {
    simulate(|| {
        let mut nodes = old_log();
        let mut disk = nodes.disk(N1);
        let last = EntryId::new(1, 2);
        let write = Typed::new(Counter(105)).snapshot();
        let snapshot = disk.snapshot_saver().save(last, Membership::of_voters([N1]), write).unwrap();
        disk.compact(snapshot, 2).unwrap();

        nodes.add_storage(N2, MemStorage::new());
        let [leader, joiner] = [N1, N2].map(|id| launch(&nodes, id, 0));
        assert_eq!(count(&leader), 105);
        leader.handle().add_voter(N2, TIMEOUT).into_result().unwrap();
        assert_eq!(count(&joiner), 105);
    });
}

#[test]
fn log_without_commands_is_new() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        nodes.options.compact_after_bytes = usize::MAX;
        assert_eq!(count(&launch(&nodes, N1, 100)), 100);
        nodes.options = Options::default();
        assert_eq!(add(&launch(&nodes, N1, 100), 5), 105);
        assert_eq!(count(&launch(&nodes, N1, 0)), 105);
    });
}

#[test]
fn failed_initial_snapshot_is_retried_and_does_not_block_commands() {
    for method in [Method::Save, Method::Compact] {
        simulate(|| {
            let nodes = Nodes::new(1);
            nodes.disk(N1).fail_in(method, || StorageError::Full(std::io::ErrorKind::StorageFull.into()));
            let node = launch(&nodes, N1, 100);
            assert_eq!(takes(AT_ONCE, || add(&node, 5)), 105);
            let conditions = || format!("{:?}", node.handle().status().conditions());
            wait_until("the failure is reported", || conditions().contains("cannot create a snapshot"));

            nodes.disk(N1).stop_failing();
            wait_until("the snapshot is retried", || snapshot_index(&nodes, N1) > LogIndex::ZERO);
            drop(node);
            assert_eq!(count(&launch(&nodes, N1, 0)), 105);
        });
    }
}

#[test]
fn slow_initial_snapshot_is_reported_and_fails_no_request() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        nodes.options.request_timeout = Some(100 * SECOND);
        let journal = Journal::default();
        journal.snapshot_gate.close();
        let node = nodes.launch(N1, journal.clone());
        let conditions = || Vec::from_iter(node.handle().status().conditions().iter().map(|it| it.kind));
        journal.snapshot_gate.wait_until_it_blocks();
        sleep(10 * SECOND);
        assert_eq!(conditions(), [], "nothing waits yet");

        let command = node.handle().propose("first");
        sleep(SECOND);
        assert_eq!(conditions(), [], "a brief wait is normal");
        sleep(2 * SECOND);
        assert_eq!(conditions(), [ConditionKind::InitialSnapshotPending]);

        let query = node.handle().query(());
        sleep(60 * SECOND);
        journal.snapshot_gate.open();
        assert_eq!(takes(AT_ONCE, || outcome(command)).into_result(), Ok(1));
        assert_eq!(outcome(query).into_result().unwrap(), ["first"]);
        assert_eq!(conditions(), []);
    });
}

/// An application that awaits a ticket has no timeout of its own.
#[test]
fn request_timeout_still_applies_during_the_initial_snapshot() {
    simulate(|| {
        let nodes = Nodes::new(1);
        let journal = Journal::default();
        journal.snapshot_gate.close();
        let node = nodes.launch(N1, journal.clone());
        assert!(matches!(node.handle().propose("first").wait(10 * SECOND), Ok(Outcome::Unknown(_))));
        journal.snapshot_gate.open();
        becomes_true(AT_ONCE, "the command is applied", || journal.lines() == ["first"]);
    });
}

#[test]
fn graceful_stop_waits_for_the_initial_snapshot() {
    simulate(|| {
        let nodes = Nodes::new(1);
        let journal = Journal::default();
        journal.snapshot_gate.close();
        let node = nodes.launch(N1, journal.clone());
        journal.snapshot_gate.wait_until_it_blocks();
        let stopped = spawn(move || node.stop());
        sleep(2 * TICK);
        journal.snapshot_gate.open();
        takes(AT_ONCE, stopped).unwrap();
        assert_eq!(snapshot_index(&nodes, N1), LogIndex(1));
    });
}

#[test]
fn node_without_automatic_snapshots_takes_no_initial_snapshot() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        nodes.options.compact_after_bytes = usize::MAX;
        assert_eq!(add(&launch(&nodes, N1, 100), 5), 105);
        assert_eq!(snapshot_index(&nodes, N1), LogIndex::ZERO);
    });
}

/// Sells seats up to a capacity that snapshots do not store.
#[derive(Clone, Serialize, Deserialize)]
struct Hall {
    sold: u32,
    #[serde(skip)]
    capacity: Cell<u32>,
}

impl Replicated for Hall {
    type Command = ();
    type Reply = u32;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) -> u32 {
        self.sold += u32::from(self.sold < self.capacity.get());
        self.sold
    }

    fn query(&self, (): ()) {}
}

/// Starts node 1 with 100 seats, and tries to sell three. Returns how many are sold in all.
fn run_hall(nodes: &Nodes) -> u32 {
    let node = nodes.launch(N1, Typed::new(Hall { sold: 0, capacity: Cell::new(100) }));
    [(); 3].map(|()| outcome(node.handle().propose(encode(&()).unwrap())).into_result().unwrap())[2]
}

#[test]
fn skipped_field_has_its_default_from_the_first_run_on() {
    simulate(|| {
        let nodes = Nodes::new(1);
        assert_eq!([run_hall(&nodes), run_hall(&nodes)], [0, 0]);

        let nodes = Nodes::new(1);
        nodes.disk(N1).fail_in(Method::Save, || StorageError::Full(std::io::ErrorKind::StorageFull.into()));
        assert_eq!(run_hall(&nodes), 0, "a node whose snapshot fails must agree with its peers");
    });
}

#[test]
fn skipped_field_is_kept_for_a_log_without_a_snapshot() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        nodes.options.compact_after_bytes = usize::MAX;
        assert_eq!(run_hall(&nodes), 3);
        nodes.options = Options::default();
        assert_eq!(run_hall(&nodes), 6);
    });
}

/// Gives its hall a capacity again after each restore.
struct Agency(Typed<Hall>);

impl StateMachine for Agency {
    type Reply = u32;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<u32, BoxError> {
        self.0.apply(id, command)
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> WriteSnapshotFn {
        self.0.snapshot()
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.0.restore(last, snapshot)?;
        self.0.state().capacity.set(100);
        Ok(())
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        self.0.extension()
    }
}

#[test]
fn wrapper_restores_the_initial_state_itself() {
    simulate(|| {
        let node = Nodes::new(1).launch(N1, Agency(Typed::new(Hall { sold: 0, capacity: Cell::new(100) })));
        assert_eq!(outcome(node.handle().propose(encode(&()).unwrap())).into_result(), Ok(1));
    });
}
