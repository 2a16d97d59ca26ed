//! Tests that no request is left pending, however a node stops.

use quorate_consensus::StorageError;
use quorate_node::{Component, transport::Inbox as _};

use super::*;

const STOPPED: Option<RejectionReason> = Some(RejectionReason::Stopped);
const UNKNOWN: Outcome<usize> = Outcome::Unknown(UnknownReason::Stopped);

/// How long `Node::stop` waits for a thread that hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn stopped_node_answers_waiting_and_later_requests() {
    simulate(|| {
        let mut nodes = Nodes::start_with(3, |nodes| nodes.options.stop_transfer_ticks = 5);
        nodes.network.isolate(N1);
        let handle = nodes.handle(N1);
        let (pending, query) = ([(); 100].map(|()| handle.propose("x")), handle.query(()));
        sleep(MILLISECOND);
        let queued = handle.propose("x");
        // It waits for the outcomes for `stop_transfer_ticks`.
        takes(4 * TICK..5 * TICK + MILLISECOND, || nodes.take(N1).stop().unwrap());
        pending.into_iter().for_each(|ticket| assert_eq!(outcome(ticket), UNKNOWN));
        assert_eq!(rejection_reason(&outcome(queued)), Some(RejectionReason::TransferringLeadership));
        assert_eq!(rejection_reason(&outcome(query)), STOPPED);
        assert_eq!(rejection_reason(&outcome(handle.propose("too late"))), STOPPED);
        assert_eq!(rejection_reason(&outcome(handle.query(()))), STOPPED);
        assert!(matches!(handle.stop_reason(), Some(StopReason::Requested)));
        // These calls do nothing now.
        handle.campaign();
        handle.report_unreachable(N2);
        assert!(handle.status().to_string().contains("stopped"));
    });
}

#[test]
fn state_machine_that_panics_stops_its_node_and_answers_all_requests() {
    simulate_with_panics(|| {
        let mut nodes = Nodes::start(1);
        let handle = nodes.handle(N1);
        nodes.apply(N1, "before");
        let (fatal, behind) = (handle.propose("panic"), [(); 100].map(|()| handle.propose("behind")));
        assert_eq!(outcome(fatal), UNKNOWN);
        for outcome in behind.map(outcome) {
            assert!(outcome == UNKNOWN || rejection_reason(&outcome) == STOPPED, "{outcome:?}");
        }
        assert!(handle.stop_reason().is_some());
        assert_eq!(rejection_reason(&outcome(handle.propose("too late"))), STOPPED);
        let reason = nodes.take(N1).stop().unwrap_err();
        assert!(matches!(reason, StopReason::CommandPanicked { .. }), "{reason}");
        let text = reason.to_string();
        assert!(text.contains("the state machine panicked") && text.contains("it was told to"), "{text}");
    });
}

#[test]
fn callback_may_panic_or_drop_the_node() {
    simulate_with_panics(|| {
        let mut nodes = Nodes::start(1);
        nodes.handle(N1).propose("x").on_done(|_| panic!("a client's own mistake"));
        assert_eq!(nodes.apply(N1, "y"), 2);

        let (handle, node) = (nodes.handle(N1), nodes.take(N1));
        handle.propose("z").on_done(move |_| drop(node));
        let reason = takes(AT_ONCE, || eventually("it stops", || handle.stop_reason()));
        assert!(matches!(reason, StopReason::Requested), "{reason}");
    });
}

#[test]
fn storage_that_fails_stops_its_node_and_answers_all_requests() {
    simulate_with_panics(|| {
        let stop_reason = |fault: fn() -> StorageError| {
            let mut nodes = Nodes::start_with(1, |nodes| nodes.has_writer = true);
            nodes.disk(N1).fail_with(fault);
            assert_eq!(outcome(nodes.handle(N1).propose("x")), UNKNOWN);
            assert_eq!(rejection_reason(&outcome(nodes.handle(N1).propose("too late"))), STOPPED);
            nodes.take(N1).stop().unwrap_err()
        };
        let reason = stop_reason(|| StorageError::Io(std::io::Error::other("no space left")));
        assert!(matches!(reason, StopReason::Storage(_)), "{reason}");
        let reason = stop_reason(|| panic!("the disk is on fire"));
        assert!(matches!(reason, StopReason::Panicked { part: Component::Storage, .. }), "{reason}");
    });
}

#[test]
fn dropped_node_is_stopped() {
    simulate(|| {
        let nodes = Nodes::start(1);
        let handle = nodes.handle(N1);
        takes(AT_ONCE, || drop(nodes));
        assert!(matches!(handle.stop_reason(), Some(StopReason::Requested)));
    });
}

#[test]
fn stop_gives_up_on_a_state_machine_disk_or_loop_that_hangs() {
    simulate(|| {
        for part in [Component::StateMachine, Component::Storage, Component::Loop] {
            let mut nodes = Nodes::start_with(1, |nodes| {
                (nodes.has_writer, nodes.options.stop_transfer_ticks) = (part != Component::Loop, 0);
            });
            let gate = if part == Component::StateMachine {
                nodes.journal(N1).gate.clone()
            } else {
                nodes.disk(N1).gate
            };
            gate.close();
            let handle = nodes.handle(N1);
            let first = handle.propose("x");
            gate.wait_until_it_blocks();
            let second = handle.propose("x");
            let reason = takes(STOP_TIMEOUT..STOP_TIMEOUT + TICK, || nodes.take(N1).stop().unwrap_err());
            assert!(matches!(reason, StopReason::Hung(hung) if hung == part), "{reason}");
            assert_eq!(rejection_reason(&outcome(handle.propose("too late"))), STOPPED);
            if part == Component::Loop {
                // The loop has the commands, so they get their outcomes only if it comes back.
                gate.open();
            }
            let outcomes = takes(AT_ONCE, || [first, second].map(outcome));
            assert!(part == Component::Loop || outcomes[0] == UNKNOWN, "{outcomes:?}");
            gate.open();
        }
    });
}

#[test]
fn stop_does_not_wait_for_snapshot() {
    simulate(|| {
        let mut nodes = Nodes::start_with(1, |nodes| {
            (nodes.has_writer, nodes.options.compact_after_bytes) = (true, 1000);
        });
        nodes.apply(N1, "endless snapshots");
        nodes.apply(N1, &"x".repeat(2000));
        wait_until("a snapshot is begun", || !nodes.journal(N1).snapshot_gate.threads().is_empty());
        takes(AT_ONCE, || nodes.take(N1).stop().unwrap());
    });
}

#[test]
fn stop_leaves_a_backlog_of_commands_in_the_log() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        let journal = nodes.journal(N1);
        let batch = nodes.handle(N1).propose_all(["slow"; 10]);
        sleep(TICK);
        let later = nodes.handle(N1).propose("later");
        sleep(TICK);
        // The command that has begun is finished, and the last time slice begins another one.
        takes(3 * SECOND..4 * SECOND, || nodes.take(N1).stop().unwrap());
        assert_eq!(outcome(batch), Outcome::Unknown(UnknownReason::Stopped));
        assert_eq!(outcome(later), UNKNOWN);
        nodes.start_node(N1);
        sleep(25 * SECOND);
        assert_eq!([journal.lines().len(), nodes.journal(N1).lines().len()], [2, 11]);
    });
}
