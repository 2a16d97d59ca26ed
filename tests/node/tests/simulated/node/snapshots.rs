//! Tests log compaction and catching up from a snapshot.

use std::{
    io::{self, BufWriter, Read, Write},
    sync::atomic::{AtomicBool, Ordering},
};

use quorate_consensus::{
    Bytes, EntryId, Envelope, Message, SnapshotStatus, Storage as _, StorageWriter as _, WriteSnapshotFn,
};
use quorate_node::{BoxError, Consistency, Handle, StateMachine, transport::Inbox};

use super::*;

fn short_log(nodes: &mut Nodes) {
    nodes.options.compact_after_bytes = 400;
}

/// Applies commands until node 1 has made three snapshots. Returns their number.
fn apply_until_compacted(nodes: &Nodes) -> usize {
    eventually("the log is compacted", || {
        let count = nodes.apply(N1, "x");
        (nodes.status(N1).counters.snapshots_created >= 3).then_some(count)
    })
}

#[test]
fn status_is_serialized_with_log_indexes_and_conditions() {
    simulate(|| {
        let mut nodes = Nodes::start_with(3, short_log);
        let json = |handle: &Handle<Journal>| serde_json::to_value(handle.status()).unwrap();
        let leader = nodes.handle(N1);
        let status = json(&leader);
        assert_eq!([&status["first_index"], &status["snapshot_index"]], [2, 1]);

        nodes.network.isolate(N3);
        apply_until_compacted(&nodes);
        let last = outcome(leader.snapshot()).applied().unwrap();
        wait_until("n3 is reported", || !leader.status().conditions().is_empty());
        let status = json(&leader);
        assert_eq!(status["snapshot_index"], last.0);
        assert_eq!(status["first_index"], nodes.disk(N1).reader().first_index().unwrap().0);
        assert_ne!(status["first_index"], 2);
        assert_eq!(status["core"]["role"], "leader");
        assert_eq!(status["conditions"][0]["server"], 3);

        nodes.take(N1).stop().unwrap();
        assert_eq!(json(&leader)["stopped"], "stopped on request");
    });
}

#[test]
fn isolated_node_catches_up_by_snapshot() {
    simulate(|| {
        let nodes = Nodes::start_with(3, short_log);
        nodes.apply(N1, "first");
        nodes.network.isolate(N3);
        (0..60).for_each(|_| _ = nodes.apply(N1, "x"));
        let count = apply_until_compacted(&nodes);
        nodes.network.heal_all();
        assert_eq!(nodes.agree().len(), count);
        sleep(TICK);
        assert_eq!(nodes.status(N3).counters.snapshots_restored, 1);
    });
}

/// Passes everything on to a node, except for the first snapshot.
struct Forgetful(Handle<Journal>, AtomicBool);

impl Inbox for Forgetful {
    fn deliver(&self, envelope: Envelope) {
        let is_snapshot = matches!(envelope.message, Message::SnapshotRequest { .. });
        if !is_snapshot || self.1.swap(true, Ordering::Relaxed) {
            self.0.deliver(envelope);
        }
    }

    fn report_unreachable(&self, _node: NodeId) {}
    fn report_snapshot(&self, _node: NodeId, _status: SnapshotStatus) {}
}

/// The network reports a snapshot that has arrived. If the node then loses it, for example because it is being stopped,
/// its leader need not wait for ten election timeouts.
#[test]
fn lost_snapshot_is_retransmitted_before_timeout() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| {
            short_log(nodes);
            nodes.options.catch_up_log_bytes = 0;
        });
        nodes.network.isolate(N3);
        apply_until_compacted(&nodes);
        nodes.network.attach(N3, Forgetful(nodes.handle(N3), AtomicBool::new(false)));
        nodes.network.heal_all();
        takes(TICK..4 * TICK, || nodes.agree());
    });
}

#[test]
fn restarted_node_restores_snapshot() {
    simulate(|| {
        let mut nodes = Nodes::start_with(3, short_log);
        let count = apply_until_compacted(&nodes);
        [N1, N2, N3].into_iter().for_each(|id| nodes.take(id).stop().unwrap());
        nodes.start_all();
        assert_eq!(nodes.apply(nodes.leader(), "after"), count + 1);
        assert_eq!(nodes.agree().len(), count + 1);
    });
}

/// The leader serialized a large snapshot on the same thread that sends heartbeats. Its followers timed out and
/// elected another leader, each time.
/// <https://github.com/camunda/camunda/issues/6269>
/// <https://github.com/etcd-io/etcd/issues/3777>
/// <https://github.com/etcd-io/etcd/issues/8553>
#[test]
fn taking_snapshot_does_not_block_node() {
    simulate(|| {
        let nodes = Nodes::start_with(1, short_log);
        let gate = nodes.journal(N1).snapshot_gate.clone();
        gate.close();
        (1..=50).for_each(|count| assert_eq!(nodes.apply(N1, "x"), count));
        gate.wait_until_it_blocks();
        let ticks = nodes.status(N1).counters.ticks;
        sleep(20 * TICK);
        assert_eq!(takes(AT_ONCE, || nodes.apply(N1, "x")), 51);
        let counters = nodes.status(N1).counters;
        assert_eq!((counters.ticks - ticks, counters.snapshots_created), (20, 1));
        gate.open();
        wait_until("the snapshot is kept", || nodes.status(N1).counters.snapshots_created > 1);
    });
}

#[test]
fn snapshot_on_demand_contains_all_that_was_applied_before_the_call() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.options.compact_after_bytes = usize::MAX);
        nodes.apply(N2, "a");
        let gate = nodes.journal(N2).snapshot_gate.clone();
        gate.close();
        let first = nodes.handle(N2).snapshot();
        gate.wait_until_it_blocks();
        nodes.apply(N2, "b");
        let second = nodes.handle(N2).snapshot();
        gate.open();
        assert_eq!([first, second].map(outcome), [2, 3].map(|index| Outcome::Applied(LogIndex(index))));
        assert_eq!(outcome(nodes.handle(N2).snapshot()), Outcome::Applied(LogIndex(3)));
        sleep(2 * TICK);
        assert_eq!(nodes.status(N2).counters.snapshots_created, 2, "the last call found nothing new");
    });
}

#[test]
fn snapshot_on_demand_is_rejected_if_it_fails() {
    for method in [Method::Save, Method::Compact] {
        simulate(|| {
            let nodes = Nodes::start(1);
            nodes.apply(N1, "x");
            let full = || quorate_consensus::StorageError::Full(io::ErrorKind::StorageFull.into());
            nodes.disk(N1).fail_in(method, full);
            let rejected = outcome(nodes.handle(N1).snapshot());
            assert_eq!(rejection_reason(&rejected), Some(RejectionReason::SnapshotFailed), "{method:?}");
        });
    }
}

/// Leaves its snapshot to the drop of a `BufWriter`, which ignores errors. The snapshot passes the gate first.
struct Unflushed(Gate);

impl StateMachine for Unflushed {
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _id: EntryId, _command: &Bytes) -> Result<(), BoxError> {
        Ok(())
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> WriteSnapshotFn {
        let gate = self.0.clone();
        Box::new(move |output| {
            gate.pass();
            BufWriter::new(output).write_all(b"the state")
        })
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        assert_eq!(io::read_to_string(snapshot)?, "the state");
        Ok(())
    }
}

#[test]
fn export_fails_if_its_closure_ignores_a_failed_write() {
    simulate(|| {
        let node = Nodes::new(1).launch(N1, Unflushed(Gate::default()));
        let export = outcome(node.handle().export(Consistency::Linearizable)).into_result().unwrap();
        let mut too_small = &mut [0; 4][..];
        assert_eq!((export.write)(&mut too_small).unwrap_err().kind(), io::ErrorKind::WriteZero);
        let mut bytes = Vec::new();
        (export.write)(&mut bytes).unwrap();
        assert_eq!(bytes, b"the state");
    });
}
