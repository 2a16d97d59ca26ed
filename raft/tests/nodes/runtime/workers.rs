//! Many nodes on few threads: none can hold up the others.

use std::{
    collections::BTreeMap,
    io::Read,
    sync::{
        Arc, Barrier, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate::{
    Config, Handle, LogIndex, MemNetwork, MemStorage, Node, NodeId, Options, Outcome, RestoreError,
    SnapshotWriter, StateMachine,
    runtime::{ApplyOn, StopReason, Workers},
};
use slog::{Discard, Logger, o};

use crate::runtime::cluster::{eventually, options, outcome};

/// Counts on which threads it is called. Some commands do not let it go on, or kill it.
#[derive(Clone, Default)]
struct Machine {
    calls: Arc<Mutex<BTreeMap<String, usize>>>,
    threads: Arc<Mutex<Vec<ThreadId>>>,
    gate: Arc<(Mutex<bool>, Condvar)>,
    panics_in_the_end: bool,
}

impl Drop for Machine {
    fn drop(&mut self) {
        assert!(!self.panics_in_the_end, "it was told to");
    }
}

impl Machine {
    fn open(&self) {
        *self.gate.0.lock() = true;
        self.gate.1.notify_all();
    }
}

impl StateMachine for Machine {
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _index: LogIndex, command: &Bytes) {
        assert!(command != "panic", "it was told to");
        if command == "wait" {
            let mut is_open = self.gate.0.lock();
            while !*is_open {
                self.gate.1.wait(&mut is_open);
            }
        }
        self.panics_in_the_end |= command == "panic in the end";
        *self.calls.lock().entry(String::from_utf8_lossy(command).into_owned()).or_default() += 1;
        self.threads.lock().push(thread::current().id());
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

/// Starts nodes of one cluster on these workers, each with a state machine of its own.
fn start(workers: &Workers, ids: &[u64], options: &Options) -> Vec<(Node<Machine>, Machine)> {
    let (network, voters) = (MemNetwork::new(), ids.iter().copied().map(NodeId));
    let nodes = voters.clone().map(|id| {
        let (machine, storage) = (Machine::default(), MemStorage::with_voters(voters.clone()));
        let (config, transport) = (Config::new(id, id.0), network.transport(id));
        let logger = Logger::root(Discard, o!());
        let node =
            Node::start_on(workers, config, options.clone(), machine.clone(), storage, transport, logger);
        let node = node.unwrap();
        network.attach(id, node.handle());
        (node, machine)
    });
    nodes.collect()
}

/// The handle of the node that leads, once one does.
fn leader(nodes: &[(Node<Machine>, Machine)]) -> Handle<Machine> {
    let mut handles = nodes.iter().map(|(node, _)| node.handle()).cycle();
    eventually("somebody leads", || {
        let handle = handles.next()?;
        let core = handle.status().core;
        Some((core.leader == Some(core.id)).then_some(handle)).flatten()
    })
}

#[test]
fn a_state_machine_that_blocks_holds_up_no_other_node() {
    let workers = Workers::new(1).unwrap();
    let blocked = start(&workers, &[1], &options());
    let others = start(&workers, &[11, 12, 13], &options());
    let (blocked_leader, leading) = (leader(&blocked), leader(&others));
    let before = leading.status().core.hard_state.term;
    let waiting = blocked_leader.propose("wait");
    // The only worker is in there. After a tick another takes its place.
    for _ in 0..20 {
        assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));
        thread::sleep(options().tick);
    }
    assert_eq!(leading.status().core.hard_state.term, before, "no heartbeat came too late");
    blocked[0].1.open();
    assert_eq!(outcome(waiting), Outcome::Applied(()));
}

#[test]
fn a_panic_stops_the_node_whose_fault_it_is_and_no_other() {
    let workers = Workers::new(1).unwrap();
    let (faulty, sound) = (start(&workers, &[1], &options()), start(&workers, &[2], &options()));
    let (faulty_leader, leading) = (leader(&faulty), leader(&sound));
    drop(faulty_leader.propose("panic"));
    let reason = eventually("it stops", || faulty_leader.stop_reason());
    assert!(matches!(reason, StopReason::CommandPanicked { .. }), "{reason}");
    assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));

    // Also if it panics when the node is gone.
    let late = start(&workers, &[3], &options());
    assert_eq!(outcome(leader(&late).propose("panic in the end")), Outcome::Applied(()));
    drop(late);
    assert_eq!(outcome(leading.propose("y")), Outcome::Applied(()));
}

#[test]
fn a_client_that_waits_for_each_command_applies_it_if_that_is_allowed_and_else_never() {
    for (apply_on, is_allowed) in
        [(ApplyOn::AnyThread, true), (ApplyOn::Worker, false), (ApplyOn::OwnThread, false)]
    {
        let workers = Workers::new(1).unwrap();
        let nodes = start(&workers, &[1], &Options { apply_on, ..options() });
        let leading = leader(&nodes);
        let own = thread::current().id();
        let applied_here = || nodes[0].1.threads.lock().contains(&own);
        let mut tries = 0;
        while tries < 1_000 && !applied_here() {
            assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));
            tries += 1;
        }
        assert_eq!(applied_here(), is_allowed, "{apply_on:?}");
    }
}

#[test]
fn a_wait_ends_in_time_though_the_state_machine_blocks() {
    let workers = Workers::new(1).unwrap();
    for apply_on in [ApplyOn::Worker, ApplyOn::OwnThread] {
        let nodes = start(&workers, &[1], &Options { apply_on, ..options() });
        let leading = leader(&nodes);
        for _ in 0..3 {
            assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));
        }
        // The state machine goes on only after this has returned.
        let pending = leading.propose("wait").wait(Duration::from_millis(20)).unwrap_err();
        nodes[0].1.open();
        assert_eq!(outcome(pending.ticket), Outcome::Applied(()));
    }
}

#[test]
fn clients_with_one_command_each_are_served_alike() {
    const CLIENTS: usize = 64;
    const COMMANDS: usize = 300;
    for apply_on in [ApplyOn::AnyThread, ApplyOn::Worker] {
        // With so many busy threads, a worker may not run for longer than the usual election timeout.
        let options = Options { apply_on, tick: Duration::from_millis(200), ..options() };
        let nodes = start(&Workers::shared().unwrap(), &[1, 2, 3], &options);
        let leading = leader(&nodes);
        let begin = Barrier::new(CLIENTS);
        let served: Vec<_> = (0..CLIENTS).map(|_| AtomicUsize::new(0)).collect();
        let counts = || served.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>();
        // Counted when the first client has all its answers. Times would tell more of the machine than of the workers.
        let at_first_end = OnceLock::new();
        thread::scope(|scope| {
            for own in &served {
                scope.spawn(|| {
                    begin.wait();
                    while own.load(Ordering::Relaxed) < COMMANDS && at_first_end.get().is_none() {
                        assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));
                        own.fetch_add(1, Ordering::Relaxed);
                    }
                    at_first_end.get_or_init(counts);
                });
            }
        });
        let counts = at_first_end.into_inner().unwrap();
        assert!(counts.iter().all(|count| *count >= COMMANDS / 3), "{apply_on:?}: {counts:?}");
    }
}

#[test]
fn idle_nodes_have_no_threads_of_their_own() {
    let workers = Workers::new(2).unwrap();
    // Only those of nodes: other tests start servers beside this one.
    let is_of_node = |task: &std::fs::DirEntry| {
        std::fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.starts_with("quorate-n"))
    };
    let threads = || {
        let tasks = std::fs::read_dir("/proc/self/task")?;
        Ok::<_, std::io::Error>(tasks.flatten().filter(is_of_node).count())
    };
    let Ok(before) = threads() else { return };
    let nodes: Vec<_> = (1..=100).flat_map(|id| start(&workers, &[id], &options())).collect();
    let after = threads().unwrap();
    assert!(after < before + nodes.len() / 2, "{before} threads, and {after} with {} nodes", nodes.len());
}
