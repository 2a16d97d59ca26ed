//! Tests the contract between a standalone node and an on-disk state machine. The simulator's `nodes` profile
//! adds files and power failures.

use std::{io::Read, sync::Arc, time::Duration};

use quorate::{
    consensus::{Bytes, EntryId, WriteSnapshotFn},
    internals::env::sync::Mutex,
    logging,
    node::{BoxError, StartError, StateMachine, SyncFn},
};

use super::*;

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
}

impl StateMachine for Counter {
    type Response = u8;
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
        let started = Node::start(
            Config::new(N1, 1),
            Options::default(),
            empty,
            nodes.disk(N1),
            transport,
            logging::discard(),
        );
        assert!(matches!(started, Err(StartError::StateLost { .. })));
    });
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
