//! Tests that nodes sharing a host's threads and one log do not delay each other.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use quorate_consensus::{Membership, StorageWriter};
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{GroupId, Host};

use super::*;

fn start_on_host(host: &Host, size: u64) -> Nodes {
    Nodes::start_with(size, |nodes| nodes.host = Some(host.clone()))
}

#[test]
fn state_machines_that_block_delay_no_other_group() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let (other, blocked) = (start_on_host(&host, 1), [(); 40].map(|()| start_on_host(&host, 1)));
        blocked.iter().for_each(|nodes| nodes.journal(N1).gate.close());
        let waiting = blocked.each_ref().map(|nodes| nodes.handle(N1).propose("x"));
        // The pool runs four state machines at a time, and stops counting one that has run for 25 ms.
        takes(Duration::ZERO..(40 / 4 + 1) * 25 * MILLISECOND, || {
            (0..20).for_each(|_| _ = other.apply(N1, "x"));
        });
        blocked.iter().for_each(|nodes| nodes.journal(N1).gate.open());
        waiting.into_iter().for_each(|ticket| assert_eq!(outcome(ticket), Outcome::Applied(1)));
    });
}

/// Each command takes four election timeouts, on all nodes.
#[test]
fn slow_commands_cause_no_election() {
    simulate(|| {
        let nodes = start_on_host(&Host::new(1).unwrap(), 3);
        let before = nodes.status(N1).core.hard_state.term;
        let outcomes = [(); 3].map(|()| nodes.handle(N1).propose("slow")).map(outcome);
        assert_eq!(outcomes, [1, 2, 3].map(Outcome::Applied));
        assert_eq!(nodes.status(N1).core.hard_state.term, before);
    });
}

#[test]
fn panic_stops_only_its_own_node() {
    simulate_with_panics(|| {
        let host = Host::new(1).unwrap();
        let [faulty, sound, late] = [(); 3].map(|()| start_on_host(&host, 1));
        drop(faulty.handle(N1).propose("panic"));
        let reason = eventually("it stops", || faulty.handle(N1).stop_reason());
        assert!(matches!(reason, StopReason::CommandPanicked { .. }), "{reason}");
        sound.apply(N1, "x");

        late.apply(N1, "panic when dropped");
        drop(late);
        sound.apply(N1, "y");
    });
}

#[test]
fn clients_with_one_command_each_are_served_fairly() {
    simulate(|| {
        const COMMANDS: u32 = 30;
        let (nodes, fastest) = (start_on_host(&Host::new(1).unwrap(), 3), Arc::new(AtomicU32::new(0)));
        let client = |()| {
            let (handle, fastest) = (nodes.handle(N1), Arc::clone(&fastest));
            spawn(move || {
                let mut served = 0;
                while fastest.fetch_max(served, Ordering::Relaxed).max(served) < COMMANDS {
                    outcome(handle.propose("x")).applied().unwrap();
                    served += 1;
                }
                served
            })
        };
        let served = [(); 64].map(client).map(|join| join());
        assert!(served.iter().all(|count| *count >= COMMANDS / 2), "{served:?}");
    });
}

fn open_log() -> DiskLog {
    let options = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
    DiskLog::open("/data", options, log::to_trace()).unwrap()
}

fn storage(log: &DiskLog, group: u32) -> impl StorageWriter + 'static {
    log.group(GroupId(group), N1, Membership::of_voters([N1])).unwrap()
}

/// Starts the only member of a group.
fn start_alone(
    host: &Host,
    storage: impl StorageWriter + 'static,
    compact_after_bytes: usize,
) -> Node<Journal> {
    // With a timeout, commands wait for the election.
    let options = Options { request_timeout: Some(TIMEOUT), compact_after_bytes, ..Options::default() };
    let builder =
        Node::builder(N1).host(host).logger(log::to_trace()).configure(|config| config.node = options);
    let node = builder.start(Journal::default(), storage, MemNetwork::new().transport(N1)).unwrap();
    node.handle().campaign();
    node
}

#[test]
fn one_thread_writes_all_groups_and_each_recovers_its_own_entries() {
    simulate(|| {
        let (host, gate) = (Host::new(2).unwrap(), Gate::default());
        for life in 1..=2 {
            let log = open_log();
            let start = |group| {
                let mut disk = Disk::new(storage(&log, group));
                disk.gate = gate.clone();
                let node = start_alone(&host, disk, usize::MAX / 2);
                (group, node.handle().propose(group.to_string()), node)
            };
            for (group, ticket, node) in (1..=20).map(start).collect::<Vec<_>>() {
                assert_eq!(outcome(ticket), Outcome::Applied(life));
                assert_eq!(outcome(node.handle().query(())), Outcome::Applied(vec![group.to_string(); life]));
                node.stop().unwrap();
            }
        }
        assert_eq!(gate.threads().len(), 1);
    });
}

/// A group that has written much and then nothing more would keep old files of the log for ever.
#[test]
fn idle_group_pinning_old_segments_takes_snapshot() {
    simulate(|| {
        let (host, log) = (Host::new(2).unwrap(), open_log());
        let idle = start_alone(&host, storage(&log, 1), usize::MAX / 2);
        let busy = start_alone(&host, storage(&log, 2), 100_000);
        let write = |node: &Node<Journal>, count| {
            for _ in 0..count {
                outcome(node.handle().propose(vec![b'x'; 8 << 10])).applied().unwrap();
            }
        };
        write(&idle, 20);
        let has_snapshot = (0..100).any(|_| {
            write(&busy, 10);
            idle.handle().status().counters.snapshots_created > 1
        });
        assert!(has_snapshot, "{}", idle.handle().status());
    });
}
