//! Tests state machines that apply their commands on the main loop.

use std::{io::Read, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_consensus::{EntryId, WriteSnapshotFn};
use quorate_env::thread_role::ThreadRole;
use quorate_node::{BoxError, Consistency, Handle, Host, StateMachine};

use super::*;

/// Responds with whether it was called on a main loop. The commands `panic` and `sleep N` make it misbehave.
#[derive(Clone, Default)]
struct Probe {
    /// The calls other than `apply` that ran on a main loop.
    misplaced: Arc<Mutex<Vec<&'static str>>>,
}

impl Probe {
    fn check(&self, call: &'static str) {
        if ThreadRole::is_loop() {
            self.misplaced.lock().push(call);
        }
    }
}

impl StateMachine for Probe {
    type Reply = bool;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<bool, BoxError> {
        assert_ne!(&**command, b"panic", "it was told to");
        if let Some(millis) = str::from_utf8(command)?.strip_prefix("sleep ") {
            sleep(Duration::from_millis(millis.parse()?));
        }
        Ok(ThreadRole::is_loop())
    }

    fn query(&self, (): ()) {
        self.check("query");
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        self.check("snapshot");
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _last: EntryId, _snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.check("restore");
        Ok(())
    }

    fn may_block(&self) -> bool {
        false
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.check("drop");
    }
}

/// Starts a group of one node on `host`, and waits until its state machine is idle.
fn start_alone(host: &Host, probe: &Probe) -> Node<Probe> {
    let mut nodes = Nodes::new(1);
    nodes.host = Some(host.clone());
    let node = nodes.launch(N1, probe.clone());
    sleep(TICK);
    node
}

fn applies_on_loop(handle: &Handle<Probe>, command: &'static str) -> bool {
    let is_on_loop = outcome(handle.propose(command)).applied().unwrap();
    sleep(TICK);
    is_on_loop
}

#[test]
fn only_commands_run_on_the_loop() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.options.catch_up_log_bytes = 0;
        let probe = Probe::default();
        let [one, two] = [N1, N2].map(|id| nodes.launch(id, probe.clone()));
        let leader = one.handle();
        leader.campaign();
        sleep(TICK);
        assert!(applies_on_loop(&leader, "x"));
        let (command, query) = (leader.propose("x"), leader.query(()));
        assert!(outcome(command).applied().is_some() && outcome(query).applied().is_some());
        outcome(leader.snapshot()).applied().unwrap();
        outcome(leader.export(Consistency::Linearizable)).applied().unwrap();
        let three = nodes.launch(N3, probe.clone());
        wait_until("n3 restores a snapshot", || three.handle().status().counters.snapshots_restored == 1);
        assert!(applies_on_loop(&three.handle(), "x"));
        for node in [one, two, three] {
            node.stop().unwrap();
        }
        assert_eq!(*probe.misplaced.lock(), [""; 0]);
    });
}

#[test]
fn slow_call_is_reported_and_moves_the_state_machine_off_the_loop() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let [slow, other] = [(); 2].map(|()| start_alone(&host, &Probe::default()));
        assert!(applies_on_loop(&slow.handle(), "sleep 100"));
        assert!(!applies_on_loop(&slow.handle(), "x"));
        assert!(applies_on_loop(&other.handle(), "x"));
        assert_contains(&slow.handle().metrics().render(), "slow_apply_on_loop\"} 1");
    });
}

#[test]
fn many_state_machines_share_one_time_slice_of_the_loop() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let nodes = [(); 20].map(|()| start_alone(&host, &Probe::default()));
        let tickets = nodes.each_ref().map(|node| node.handle().propose_all(["sleep 4"; 10]));
        let responses = tickets.into_iter().flat_map(|ticket| outcome(ticket).applied().unwrap());
        let on_loop = responses.filter(|is_on_loop| *is_on_loop).count();
        assert!((1..=12).contains(&on_loop), "{on_loop} commands");
    });
}

#[test]
fn panic_on_the_loop_stops_only_its_node() {
    simulate_with_panics(|| {
        let host = Host::new(1).unwrap();
        let probe = Probe::default();
        let [failing, other] = [(); 2].map(|()| start_alone(&host, &probe));
        assert_eq!(outcome(failing.handle().propose("panic")), Outcome::Unknown(UnknownReason::Stopped));
        assert!(matches!(failing.stop(), Err(StopReason::CommandPanicked { index: LogIndex(2), .. })));
        assert!(applies_on_loop(&other.handle(), "x"));
        assert_eq!(*probe.misplaced.lock(), [""; 0]);
    });
}

#[test]
fn callback_cannot_block_the_loop_by_waiting_for_a_node() {
    simulate(|| {
        let host = Host::new(1).unwrap();
        let [node, other] = [(); 2].map(|()| start_alone(&host, &Probe::default()));
        let has_returned = Arc::new(Mutex::new(false));
        let returned = Arc::clone(&has_returned);
        node.handle().propose("sleep 1").on_done(move |_| {
            let handle = other.handle();
            assert!(ThreadRole::is_loop() && handle.propose("x").wait(Duration::MAX).is_err());
            assert_eq!(handle.status_changes().count(), 1);
            assert_eq!(handle.leadership().count(), 0);
            assert!(handle.add_voter(N2, Duration::MAX).applied().is_none());
            other.stop().unwrap();
            *returned.lock() = true;
        });
        assert!(applies_on_loop(&node.handle(), "x"));
        assert!(*has_returned.lock());
    });
}

#[test]
fn stopping_under_load_completes_all_commands() {
    simulate(|| {
        let probe = Probe::default();
        let node = start_alone(&Host::new(1).unwrap(), &probe);
        let tickets = [(); 100].map(|()| node.handle().propose("sleep 1"));
        node.stop().unwrap();
        assert!(tickets.into_iter().all(|mut ticket| ticket.try_take().is_some()));
        assert_eq!(Arc::strong_count(&probe.misplaced), 1, "the node has dropped its state machine");
        assert_eq!(*probe.misplaced.lock(), [""; 0]);
    });
}
