//! Many nodes on few threads: none can hold up the others.

use std::{
    io::Read,
    sync::{
        Arc, Barrier, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate::{
    NodeId,
    consensus::{Config, LogIndex, MemStorage, SnapshotWriter},
    node::{Handle, Host, Node, Options, Outcome, RestoreError, StateMachine, StopReason},
    transport::MemNetwork,
};
use slog::{Discard, Logger, o};

use crate::runtime::cluster::{eventually, options, outcome};

/// Some commands do not let it go on, or kill it.
#[derive(Clone, Default)]
struct Machine {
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
        if command == "slow" {
            thread::sleep(Duration::from_secs(2));
        }
        self.panics_in_the_end |= command == "panic in the end";
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

/// Starts nodes of one cluster on this host, each with a state machine of its own.
fn start(host: &Host, ids: &[u64], options: &Options) -> Vec<(Node<Machine>, Machine)> {
    let (network, voters) = (MemNetwork::new(), ids.iter().copied().map(NodeId));
    let nodes = voters.clone().map(|id| {
        let (machine, storage) = (Machine::default(), MemStorage::with_voters(voters.clone()));
        let (config, transport) = (Config::new(id, id.0), network.transport(id));
        let logger = Logger::root(Discard, o!());
        let node = host.start(config, options.clone(), machine.clone(), storage, transport, logger);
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

/// There are more blocked state machines than the pool lets run at a time on most machines.
#[test]
fn state_machines_that_block_delay_no_other_group() {
    let host = Host::new(1).unwrap();
    let blocked: Vec<_> = (1..=40).map(|id| start(&host, &[id], &options())).collect();
    let waiting: Vec<_> = blocked.iter().map(|nodes| leader(nodes).propose("wait")).collect();
    let other = start(&host, &[100], &options());
    for _ in 0..20 {
        assert_eq!(outcome(leader(&other).propose("x")), Outcome::Applied(()));
    }
    blocked.iter().for_each(|nodes| nodes[0].1.open());
    waiting.into_iter().for_each(|ticket| assert_eq!(outcome(ticket), Outcome::Applied(())));
}

/// The commands take four election timeouts each, like commands of 2 s with the default tick.
#[test]
fn slow_commands_cost_no_election() {
    let options = Options { tick: Duration::from_millis(50), ..options() };
    let nodes = start(&Host::new(1).unwrap(), &[1, 2, 3], &options);
    let leading = leader(&nodes);
    let before = leading.status().core.hard_state.term;
    for ticket in [(); 3].map(|()| leading.propose("slow")) {
        assert_eq!(outcome(ticket), Outcome::Applied(()));
    }
    assert_eq!(leading.status().core.hard_state.term, before);
}

#[test]
fn a_command_is_not_overtaken_by_a_later_transfer_of_leadership() {
    let nodes = start(&Host::new(1).unwrap(), &[1, 2, 3], &options());
    for _ in 0..10 {
        let leading = leader(&nodes);
        let to = NodeId(leading.status().core.id.0 % 3 + 1);
        let (command, transfer) = (leading.propose("x"), leading.transfer_leader(to));
        let is_overtaken = matches!(outcome(command), Outcome::NotAccepted(refusal) if refusal.reason == quorate::node::RefusalReason::TransferringLeadership);
        assert!(!is_overtaken);
        let _outcome = outcome(transfer);
    }
}

#[test]
fn a_leader_whose_state_machine_hangs_for_long_hands_over() {
    let nodes = start(&Host::new(1).unwrap(), &[1, 2, 3], &options());
    let leading = leader(&nodes);
    let before = leading.status().core.hard_state.term;
    let _waiting = leading.propose("wait");
    eventually("there is a new term", || (leading.status().core.hard_state.term > before).then_some(()));
    nodes.iter().for_each(|node| node.1.open());
}

#[test]
fn a_panic_stops_the_node_whose_fault_it_is_and_no_other() {
    let host = Host::new(1).unwrap();
    let (faulty, sound) = (start(&host, &[1], &options()), start(&host, &[2], &options()));
    let (faulty_leader, leading) = (leader(&faulty), leader(&sound));
    drop(faulty_leader.propose("panic"));
    let reason = eventually("it stops", || faulty_leader.stop_reason());
    assert!(matches!(reason, StopReason::CommandPanicked { .. }), "{reason}");
    assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));

    // Also if it panics when the node is gone.
    let late = start(&host, &[3], &options());
    assert_eq!(outcome(leader(&late).propose("panic in the end")), Outcome::Applied(()));
    drop(late);
    assert_eq!(outcome(leading.propose("y")), Outcome::Applied(()));
}

#[test]
fn a_wait_ends_in_time_though_the_state_machine_blocks() {
    let host = Host::new(1).unwrap();
    let nodes = start(&host, &[1], &options());
    let leading = leader(&nodes);
    for _ in 0..3 {
        assert_eq!(outcome(leading.propose("x")), Outcome::Applied(()));
    }
    // The state machine goes on only after this has returned.
    let pending = leading.propose("wait").wait(Duration::from_millis(20)).unwrap_err();
    nodes[0].1.open();
    assert_eq!(outcome(pending.ticket), Outcome::Applied(()));
}

#[test]
fn clients_with_one_command_each_are_served_alike() {
    const CLIENTS: usize = 64;
    const COMMANDS: usize = 300;
    // With so many busy threads, the loop may not run for longer than the usual election timeout.
    let options = Options { tick: Duration::from_millis(200), ..options() };
    let nodes = start(&Host::new(1).unwrap(), &[1, 2, 3], &options);
    let leading = leader(&nodes);
    let begin = Barrier::new(CLIENTS);
    let served: Vec<_> = (0..CLIENTS).map(|_| AtomicUsize::new(0)).collect();
    let counts = || served.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>();
    // Counted when the first client has all its answers. Times would tell more of the machine than of the runtime.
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
    assert!(counts.iter().all(|count| *count >= COMMANDS / 3), "{counts:?}");
}
