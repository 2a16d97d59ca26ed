//! Tests that need real threads: thread names and CPU contention.

use quorate_node::Host;
use test_support::{nodes::*, *};

#[test]
fn thread_names_include_node_and_component() {
    let nodes =
        Nodes::start_with(1, |nodes| (nodes.has_writer, nodes.options.compact_after_bytes) = (true, 1));
    nodes.apply(N1, "x");
    wait_until("a snapshot is made", || nodes.status(N1).counters.snapshots_created > 0);
    assert_eq!(nodes.disk(N1).gate.threads(), ["quorate-n1-writer"]);
    assert_eq!(nodes.journal(N1).gate.threads(), ["quorate-n1-applier"]);
    assert_eq!(nodes.journal(N1).snapshot_gate.threads(), ["quorate-n1-snapshot"]);

    assert_eq!(Nodes::start(1).disk(N1).gate.threads(), ["quorate-n1-loop"]);
    let on_host = Nodes::start_with(1, |nodes| (nodes.has_writer, nodes.host) = (true, Host::new(2).ok()));
    assert_eq!(on_host.disk(N1).gate.threads(), ["quorate-writer"]);
}

/// Returns the number of this process's threads whose names start with `prefix`.
#[cfg(target_os = "linux")]
fn count_threads(prefix: &str) -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = tasks.flat_map(|task| std::fs::read(task.path().join("comm")));
    names.filter(|name| name.starts_with(prefix.as_bytes())).count()
}

#[cfg(target_os = "linux")]
#[test]
fn transport_thread_names_include_node() {
    let _endpoint = endpoints::Endpoint::with_defaults(77);
    wait_until("a thread has the name", || count_threads("n77-") > 0);
}

#[cfg(target_os = "linux")]
#[test]
fn standby_of_a_busy_node_exits_with_the_node() {
    use quorate_consensus::{MemStorage, NodeId};

    let id = NodeId(78);
    let mut nodes = Nodes::new(0);
    nodes.add_storage(id, MemStorage::with_voters([id]));
    nodes.start_node(id);
    wait_until("the loop has two threads", || {
        for _ in 0..100 {
            nodes.apply(id, "x");
        }
        count_threads("quorate-n78-loo") == 2
    });
    nodes.take(id).stop().unwrap();
    wait_until("all threads exit", || count_threads("quorate-n78-") == 0);
}

/// In a simulation, work takes no time, so nothing could delay the heartbeats.
#[test]
fn flood_of_commands_causes_no_election() {
    let nodes = Nodes::start_with(3, |nodes| {
        (nodes.options.max_pending_requests, nodes.options.tick) = (1_000, 2 * TICK);
    });
    let leader = nodes.leader();
    let before = nodes.status(leader);
    let flood = |handle: quorate_node::Handle<Journal>| {
        // This is two election timeouts.
        let end = before.counters.ticks + 20;
        spawn(move || {
            while handle.status().counters.ticks < end {
                (0..100).for_each(|_| handle.propose("x").on_done(drop));
            }
        })
    };
    [leader; 2].map(|id| flood(nodes.handle(id))).into_iter().for_each(|join| join());
    let status = nodes.status(leader);
    assert!(status.counters.requests_rejected > 0, "it was no flood: {status}");
    assert_eq!(
        (status.core.leader, status.core.hard_state.term),
        (Some(leader), before.core.hard_state.term)
    );
}
