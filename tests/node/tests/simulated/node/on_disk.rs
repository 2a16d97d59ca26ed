//! Tests the contract between a standalone node and an on-disk state machine. The simulator's `nodes` profile
//! adds files and power failures.

use std::{io::Read, path::Path, sync::Arc, time::Duration};

use quorate_consensus::{Bytes, EntryId, Membership, WriteSnapshotFn};
use quorate_env::sync::Mutex;
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{BoxError, Consistency, GroupId, StartError, StateMachine, SyncFn, logging};

use super::{wakeups::LONG_TICK, *};

#[derive(Clone, Copy, Default)]
struct Row {
    count: u8,
    last: EntryId,
}

/// Counts commands. Clones share only the synced state, so cloning an unused instance simulates a crash.
#[derive(Clone, Default)]
struct Counter {
    open: Row,
    committed: Row,
    synced: Arc<Mutex<Row>>,
    is_broken: bool,
    /// How long a sync takes on another thread. Without this, syncs block.
    sync_time: Option<Duration>,
    blocking_sync_time: Option<Duration>,
}

impl StateMachine for Counter {
    type Reply = u8;
    type Query = ();
    type Answer = u8;

    fn apply(&mut self, id: EntryId, _command: &Bytes) -> Result<u8, BoxError> {
        if self.is_broken {
            return Err("no room".into());
        }
        self.open = Row { count: self.open.count + 1, last: id };
        Ok(self.open.count)
    }

    fn query(&self, (): ()) -> u8 {
        self.committed.count
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let count = self.committed.count;
        Box::new(move |output| output.write_all(&[count]))
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.open.last = last;
        Ok(snapshot.read_exact(std::slice::from_mut(&mut self.open.count))?)
    }

    fn end_batch(&mut self) -> Result<(), BoxError> {
        self.committed = self.open;
        Ok(())
    }

    fn recover(&mut self) -> Result<Option<EntryId>, BoxError> {
        self.committed = *self.synced.lock();
        self.open = self.committed;
        Ok(Some(self.open.last))
    }

    fn sync(&mut self) -> Result<(), BoxError> {
        if let Some(time) = self.blocking_sync_time {
            sleep(time);
        }
        *self.synced.lock() = self.committed;
        Ok(())
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, BoxError> {
        let Some(time) = self.sync_time else { return Ok(None) };
        let (row, synced) = (self.committed, Arc::clone(&self.synced));
        Ok(Some(Box::new(move || {
            sleep(time);
            *synced.lock() = row;
            Ok(())
        })))
    }
}

/// Starts the only voter, and waits until it has applied its no-op.
fn start(nodes: &Nodes, counter: &Counter) -> Node<Counter> {
    let node = nodes.launch(N1, counter.clone());
    outcome(node.handle().query(())).into_result().unwrap();
    node
}

#[test]
fn state_machine_must_cover_last_compacted_command() {
    simulate(|| {
        let nodes = Nodes::new(1);
        let counter = Counter::default();
        for count in 1..=3 {
            for _ in 0..2 {
                let node = start(&nodes, &counter);
                outcome(node.handle().snapshot()).into_result().unwrap();
            }
            let node = start(&nodes, &counter);
            assert_eq!(outcome(node.handle().propose("x")), Outcome::Applied(count));
        }
        let empty = Counter::default();
        let transport = nodes.network.transport(N1);
        let started = Node::builder(N1).logger(logging::discard()).start(empty, nodes.disk(N1), transport);
        assert!(matches!(started, Err(StartError::StateLost { .. })));
    });
}

#[test]
fn checkpoint_marker_keeps_the_imported_epoch() {
    simulate(|| {
        let export = |node: &Node<Counter>| {
            outcome(node.handle().export(Consistency::Linearizable)).into_result().unwrap()
        };
        let old = start(&Nodes::new(1), &Counter::default());
        outcome(old.handle().propose("x")).into_result().unwrap();
        let nodes = imports::import_with_epoch(export(&old), 7);
        let counter = Counter::default();
        for count in 2..=4 {
            let node = nodes.launch(imports::NEW[0], counter.clone());
            assert_eq!(outcome(node.handle().propose("x")), Outcome::Applied(count));
            assert_eq!(export(&node).epoch, 7);
            outcome(node.handle().snapshot()).into_result().unwrap();
        }
        let id = imports::NEW[0];
        let builder = Node::builder(id).logger(logging::discard());
        let started = builder.start(Counter::default(), nodes.disk(id), nodes.network.transport(id));
        assert!(matches!(started, Err(StartError::StateLost { .. })));
    });
}

/// Starts a node whose log is in the directory `/<ID>`.
fn start_on_disk(
    network: &MemNetwork,
    id: NodeId,
    members: Membership,
    counter: &Counter,
) -> Result<Node<Counter>, BoxError> {
    let options = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
    let log = DiskLog::open(format!("/{id}"), options, log::to_trace())?;
    let storage = log.group(GroupId::DEFAULT, id, members)?;
    let node =
        Node::builder(id).logger(log::to_trace()).start(counter.clone(), storage, network.transport(id))?;
    network.attach(id, node.handle());
    Ok(node)
}

#[test]
fn node_with_unusable_data_is_replaced_without_losing_the_writes_that_a_peer_missed() {
    type Damage = fn(&Counter);
    let cases: [(Damage, &str); 4] = [
        (
            |_| files::edit(Path::new("/n1/segment-0000000000000001"), |bytes| bytes.truncate(4096)),
            "re-add it with a new ID and an empty directory",
        ),
        (
            |counter| {
                lose_directory(Path::new("/n1"));
                *counter.synced.lock() = Row::default();
            },
            "its storage is empty",
        ),
        (|counter| *counter.synced.lock() = Row::default(), "the state machine has lost data"),
        (|counter| counter.synced.lock().last = EntryId::new(9, 99), "does not belong to this log"),
    ];
    for (damage, message) in cases {
        simulate(|| {
            let network = MemNetwork::new();
            let counters = <[Counter; 4]>::default();
            let voters = Membership::of_voters([N1, N2, N3]);
            let start =
                |at: usize| start_on_disk(&network, NodeId(at as u64 + 1), voters.clone(), &counters[at]);
            let [one, two, three] = [0, 1, 2].map(|at| start(at).unwrap());
            outcome(two.handle().query(())).into_result().unwrap();
            drop(two);
            sleep(3 * SECOND);
            for count in 1..=30 {
                assert_eq!(outcome(one.handle().propose("x")), Outcome::Applied(count));
            }
            outcome(one.handle().snapshot()).into_result().unwrap();
            drop(one);
            damage(&counters[0]);
            assert_contains(&start(0).map(drop).unwrap_err(), message);

            let two = start(1).unwrap();
            let new = start_on_disk(&network, NodeId(4), Membership::default(), &counters[3]).unwrap();
            sleep(3 * SECOND);
            let leader = if two.handle().status().core.role == StateRole::Leader { &two } else { &three };
            leader.handle().set_membership(&[N2, N3, NodeId(4)], &[], TIMEOUT).into_result().unwrap();
            drop(three);
            assert_eq!(eventually("it reads", || outcome(new.handle().query(())).applied()), 30);
        });
    }
}

#[test]
fn apply_error_stops_node_and_is_retried_on_restart() {
    simulate(|| {
        let nodes = Nodes::new(1);
        let counter = Counter::default();
        let node = start(&nodes, &Counter { is_broken: true, ..counter.clone() });
        assert_eq!(outcome(node.handle().propose("x")), Outcome::Unknown(UnknownReason::Stopped));
        assert!(node.stop().unwrap_err().to_string().contains("no room"));
        let node = start(&nodes, &counter);
        assert_eq!(outcome(node.handle().query(())), Outcome::Applied(1));
    });
}

#[test]
fn new_node_gets_a_copy_of_the_state_and_syncs_it() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        let leader = start(&nodes, &Counter::default());
        outcome(leader.handle().propose("x")).into_result().unwrap();
        outcome(leader.handle().snapshot()).into_result().unwrap();
        nodes.add_storage(N3, MemStorage::new());
        let counter = Counter::default();
        let learner = nodes.launch(N3, counter.clone());
        leader.handle().add_learner(N3, TIMEOUT).into_result().unwrap();
        wait_until("it is restored", || learner.handle().status().counters.snapshots_restored == 1);
        assert_eq!(counter.synced.lock().count, 1);
    });
}

#[test]
fn snapshot_on_demand_is_rejected_while_a_sync_hangs() {
    simulate(|| {
        let nodes = Nodes::new(1);
        let node = start(&nodes, &Counter { sync_time: Some(100 * SECOND), ..Counter::default() });
        sleep(2 * SECOND);
        assert_eq!(outcome(node.handle().propose("x")), Outcome::Applied(1));
        let rejected = outcome(node.handle().snapshot());
        assert_eq!(rejection_reason(&rejected), Some(RejectionReason::SnapshotFailed));
        assert_eq!(outcome(node.handle().propose("x")), Outcome::Applied(2));
    });
}

#[test]
fn snapshot_during_a_sync_waits_for_no_further_tick() {
    simulate(|| {
        let mut nodes = Nodes::new(1);
        nodes.options.tick = LONG_TICK;
        let counter = Counter { blocking_sync_time: Some(2 * SECOND), ..Counter::default() };
        let node = start(&nodes, &counter);
        outcome(node.handle().propose("x")).into_result().unwrap();
        // The first tick starts a sync.
        sleep(LONG_TICK + SECOND);
        takes(SECOND / 2..4 * SECOND, || outcome(node.handle().snapshot()).into_result().unwrap());
    });
}
