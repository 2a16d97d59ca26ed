//! Tests that the main loop, the writer and the applier run concurrently, so that a slow one does not delay
//! the others.

use quorate_node::Ticket;

use super::*;

fn with_writers(size: u64) -> Nodes {
    Nodes::start_with(size, |nodes| nodes.has_writer = true)
}

/// Checks that node 1 is the leader of the same term after `time`.
fn keeps_leading_for(nodes: &Nodes, time: Duration) {
    let term = nodes.status(N1).core.hard_state.term;
    sleep(time);
    for core in nodes.ids().map(|id| nodes.status(id).core) {
        assert_eq!((core.leader, core.hard_state.term), (Some(N1), term), "{}", core.id);
    }
}

fn propose_many(nodes: &Nodes, count: usize) -> Vec<Ticket<usize>> {
    (0..count).map(|_| nodes.handle(N1).propose("x")).collect()
}

fn expect_applied(tickets: Vec<Ticket<usize>>, first: usize) {
    for (ticket, count) in tickets.into_iter().zip(first..) {
        assert_eq!(outcome(ticket), Outcome::Applied(count));
    }
}

#[test]
fn slow_disk_delays_the_outcome_but_no_heartbeat() {
    simulate(|| {
        let nodes = with_writers(3);
        nodes.disk(N1).gate.close();
        let mut ticket = nodes.handle(N1).propose("x");
        keeps_leading_for(&nodes, 4 * ELECTION_TIMEOUT);
        // The others have committed it, but a crash of n1 would take it out of its log.
        assert_eq!(ticket.try_take(), None);
        let status = nodes.status(N1);
        assert!(
            status.readys_being_written > 0 && status.core.hard_state.commit > status.core.durable,
            "{status}"
        );
        nodes.disk(N1).gate.open();
        assert_eq!(outcome(ticket), Outcome::Applied(1));
    });
}

#[test]
fn leader_steps_down_when_its_disk_hangs() {
    simulate(|| {
        let nodes = with_writers(3);
        nodes.disk(N1).gate.close();
        let stalled = nodes.handle(N1).propose("x");
        keeps_leading_for(&nodes, 5 * ELECTION_TIMEOUT - TICK);
        sleep(2 * TICK);
        assert_ne!(nodes.status(N1).core.role, StateRole::Leader);
        assert_eq!(nodes.apply(nodes.leader_without(N1), "y"), 2, "the others had the first command");
        nodes.disk(N1).gate.open();
        assert_eq!(outcome(stalled), Outcome::Applied(1));
    });
}

#[test]
fn slow_state_machine_delays_no_heartbeat() {
    simulate(|| {
        let nodes = with_writers(3);
        nodes.journal(N1).gate.close();
        let (mut tickets, query) = (propose_many(&nodes, 10), nodes.handle(N1).query(()));
        keeps_leading_for(&nodes, 4 * ELECTION_TIMEOUT);
        assert_eq!(nodes.status(N1).entries_being_applied, 10);
        assert!(tickets.iter_mut().all(|ticket| ticket.try_take().is_none()));
        nodes.journal(N1).gate.open();
        expect_applied(tickets, 1);
        assert!(matches!(outcome(query), Outcome::Applied(_)));
    });
}

#[test]
fn hung_state_machine_triggers_leadership_transfer() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.host = Some(quorate_node::Host::new(1).unwrap()));
        nodes.journal(N1).gate.close();
        let _ticket = nodes.handle(N1).propose("x");
        keeps_leading_for(&nodes, 5 * ELECTION_TIMEOUT);
        sleep(4 * TICK);
        assert!([N2, N3].iter().any(|id| nodes.status(*id).core.role == StateRole::Leader));
        nodes.journal(N1).gate.open();
    });
}

#[test]
fn state_machine_gets_no_more_than_max_applying_bytes() {
    simulate(|| {
        let nodes =
            Nodes::start_with(1, |nodes| (nodes.has_writer, nodes.config.max_applying_bytes) = (true, 1));
        let gate = nodes.journal(N1).gate.clone();
        gate.close();
        let mut tickets = propose_many(&nodes, 1);
        gate.wait_until_it_blocks();
        tickets.extend(propose_many(&nodes, 100));
        wait_until("all are committed", || nodes.status(N1).core.hard_state.commit == LogIndex(102));
        assert_eq!(nodes.status(N1).entries_being_applied, 1);
        gate.open();
        expect_applied(tickets, 1);
    });
}

#[test]
fn query_waits_until_earlier_commands_are_applied() {
    simulate(|| {
        let nodes = with_writers(1);
        let (handle, gate) = (nodes.handle(N1), nodes.journal(N1).gate.clone());
        gate.close();
        let command = handle.propose("x");
        gate.wait_until_it_blocks();
        let mut query = handle.query(());
        sleep(SECOND);
        assert_eq!((handle.status().waiting_queries, query.try_take()), (1, None));
        gate.open();
        assert_eq!(outcome(query).applied().unwrap(), ["x"]);
        assert_eq!(outcome(command), Outcome::Applied(1));
    });
}

#[test]
fn waiting_writes_share_one_sync() {
    simulate(|| {
        let nodes = with_writers(1);
        nodes.disk(N1).gate.close();
        let mut tickets = Vec::new();
        for count in 1..=21 {
            tickets.push(nodes.handle(N1).propose("x"));
            wait_until("it has a Ready of its own", || nodes.status(N1).readys_being_written == count);
        }
        let before = nodes.status(N1).counters.syncs;
        nodes.disk(N1).gate.open();
        expect_applied(tickets, 1);
        wait_until("the status has all writes", || nodes.status(N1).counters.entries_written == 22);
        assert_eq!(
            nodes.status(N1).counters.syncs - before,
            2,
            "the one that hung, and one for all the others"
        );
    });
}

#[test]
fn stopping_node_applies_what_the_applier_has_received() {
    simulate(|| {
        let mut nodes = with_writers(1);
        let (handle, gate) = (nodes.handle(N1), nodes.journal(N1).gate.clone());
        gate.close();
        let tickets = propose_many(&nodes, 10);
        wait_until("the applier has all", || handle.status().entries_being_applied == 10);
        let node = nodes.take(N1);
        let stopped = spawn(move || node.stop());
        eventually("it stops", || handle.stop_reason());
        gate.open();
        expect_applied(tickets, 1);
        stopped().unwrap();
    });
}
