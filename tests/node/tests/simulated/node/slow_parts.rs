//! Tests large data, slow state machines and slow disks.

use std::io::Read;

use bytes::Bytes;
use quorate_consensus::{EntryId, Storage as _, StorageWriter as _, WriteSnapshotFn};
use quorate_node::{BoxError, ConditionKind, Host, StateMachine};

use super::*;

/// A state without data, so that large commands cost the test nothing.
#[derive(Clone, Default)]
struct Sink(Gate);

impl StateMachine for Sink {
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _id: EntryId, _command: &Bytes) -> Result<(), BoxError> {
        self.0.pass();
        Ok(())
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> WriteSnapshotFn {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _last: EntryId, _snapshot: &mut dyn Read) -> Result<(), BoxError> {
        Ok(())
    }
}

/// Starts three sinks, of which the first leads, and the last passes `gate`.
fn start_sinks(nodes: &Nodes, gate: &Gate) -> [Node<Sink>; 3] {
    let sinks =
        [N1, N2, N3].map(|id| nodes.launch(id, if id == N3 { Sink(gate.clone()) } else { Sink::default() }));
    sinks[0].handle().campaign();
    sleep(TICK);
    sinks
}

fn write_mebibytes(leader: &Node<Sink>, count: usize) {
    let command = Bytes::from(vec![0; 1 << 20]);
    for _ in 0..count {
        assert_eq!(outcome(leader.handle().propose(command.clone())), Outcome::Applied(()));
        sleep(5 * MILLISECOND);
    }
}

fn stored_entries(nodes: &Nodes, id: NodeId) -> u64 {
    let log = nodes.disk(id).reader();
    log.last_index().unwrap().0 + 1 - log.first_index().unwrap().0
}

fn await_applied(sinks: &[Node<Sink>; 3]) {
    let applied = |at: usize| sinks[at].handle().status().core.applied;
    sleep(TICK);
    within(60 * SECOND, "the follower has caught up", || (applied(2) == applied(0)).then_some(()));
}

#[test]
fn log_size_is_bounded_even_on_stalled_follower() {
    simulate(|| {
        let nodes = Nodes::new(3);
        let gate = Gate::default();
        let sinks = start_sinks(&nodes, &gate);
        gate.close();
        for _ in 0..30 {
            write_mebibytes(&sinks[0], 100);
            let stored = [N1, N2, N3].map(|id| stored_entries(&nodes, id));
            assert!(stored[0] < 220 && stored[1] < 170 && stored[2] < 1_120, "{stored:?}");
        }
        gate.open();
        await_applied(&sinks);
        assert!(sinks[2].handle().status().counters.snapshots_restored > 0);
    });
}

#[test]
fn followers_of_many_groups_catch_up_from_a_slow_disk_without_an_election() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let groups = [(); 6].map(|()| {
            let mut nodes = Nodes::new(3);
            nodes.has_writer = true;
            let [two, three] = [N2, N3].map(|id| nodes.launch(id, Sink::default()));
            nodes.host = Some(host.clone());
            let one = nodes.launch(N1, Sink::default());
            one.handle().campaign();
            sleep(TICK);
            nodes.network.isolate(N3);
            write_mebibytes(&one, 40);
            (nodes, [one, two, three])
        });
        for (nodes, _) in &groups {
            nodes.disk(N1).set_read_time(200 * MILLISECOND);
            nodes.network.heal_all();
        }
        sleep(SECOND);
        for (_, sinks) in &groups {
            takes(AT_ONCE, || write_mebibytes(&sinks[0], 1));
            await_applied(sinks);
            assert_eq!(sinks[1].handle().status().counters.leader_changes, 1);
        }
    });
}

/// Starts three nodes, of which `slow` has 40 s of commands to apply.
fn with_backlog_on(slow: NodeId) -> Nodes {
    let nodes = Nodes::start(3);
    *nodes.journal(slow).apply_time.lock() = 100 * MILLISECOND;
    drop(nodes.handle(N1).propose_all(vec!["x"; 400]));
    sleep(2 * TICK);
    nodes
}

#[test]
fn leader_that_stops_prefers_a_successor_without_a_backlog() {
    for (slow, fast) in [(N2, N3), (N3, N2)] {
        simulate(|| {
            let mut nodes = with_backlog_on(slow);
            nodes.take(N1).stop().unwrap();
            assert_eq!(takes(Duration::ZERO..2 * TICK, || nodes.leader()), fast);
        });
    }
}

#[test]
fn apply_backlog_triggers_one_leadership_transfer() {
    simulate(|| {
        let nodes = with_backlog_on(N1);
        assert_ne!(takes(2 * SECOND..3 * SECOND, || nodes.leader()), N1);
        sleep(10 * SECOND);
        assert_eq!(nodes.status(N1).counters.leader_changes, 2);
    });
}

#[test]
fn leader_stays_if_all_are_equally_slow() {
    simulate(|| {
        let nodes = Nodes::start(3);
        outcome(nodes.handle(N1).propose_all(["slow"; 4])).applied().unwrap();
        assert_eq!(nodes.status(N1).counters.leader_changes, 1);
    });
}

#[test]
fn stuck_apply_times_out_requests_and_raises_condition() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let handle = nodes.handle(N2);
        let is_stalled =
            || handle.status().conditions().iter().any(|it| it.kind == ConditionKind::ReplicaStalled);
        nodes.journal(N2).gate.close();
        for _ in 0..2 {
            let command = handle.propose("x");
            sleep(2 * TICK);
            let query = handle.query(());
            assert_eq!(
                takes(4 * SECOND..6 * SECOND, || outcome(command)),
                Outcome::Unknown(UnknownReason::Undecided)
            );
            assert_eq!(
                rejection_reason(&takes(AT_ONCE, || outcome(query))),
                Some(RejectionReason::ReadTimeout)
            );
            assert!(is_stalled());
        }
        nodes.journal(N2).gate.open();
        assert_eq!(nodes.apply(N2, "x"), 3);
        sleep(2 * TICK);
        let status = handle.status();
        assert_eq!((status.waiting_proposals, status.waiting_queries, is_stalled()), (0, 0, false));
    });
}

#[test]
fn slow_snapshots_delay_no_other_group() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let start = |size| {
            Nodes::start_with(size, |nodes| {
                nodes.host = Some(host.clone());
                nodes.has_writer = true;
                nodes.options.compact_after_bytes = 400;
            })
        };
        let slow = [1; 9].map(start);
        for nodes in &slow {
            nodes.journal(N1).snapshot_gate.close();
            nodes.apply(N1, &"x".repeat(1_000));
        }
        let other = start(3);
        other.network.isolate(N3);
        other.apply(N1, &"x".repeat(1_000));
        wait_until("the log is compacted", || {
            other.apply(N1, "x");
            other.status(N1).counters.snapshots_created > 5
        });
        other.network.heal_all();
        wait_until("a snapshot is installed", || other.status(N3).counters.snapshots_restored > 0);
        for nodes in &slow {
            nodes.journal(N1).snapshot_gate.open();
        }
    });
}

#[test]
fn restart_replays_only_seconds_of_slow_commands() {
    simulate(|| {
        let nodes = Nodes::start(1);
        *nodes.journal(N1).apply_time.lock() = 100 * MILLISECOND;
        for count in 1..=300 {
            nodes.apply(N1, "x");
            let saved = nodes.disk(N1).reader().initial_state().unwrap().snapshot_index.0;
            assert!(count <= saved + 52, "{saved} of {count} commands are in the snapshot");
        }
        assert!(nodes.status(N1).counters.snapshots_created <= 10);
    });
}

#[test]
fn stop_does_not_wait_for_slow_commands_that_follow_cheap_ones() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        drop(nodes.handle(N1).propose_all([["x"; 32], ["slow"; 32]].concat()));
        sleep(TICK);
        takes(SECOND..5 * SECOND, || nodes.take(N1).stop().unwrap());
    });
}
