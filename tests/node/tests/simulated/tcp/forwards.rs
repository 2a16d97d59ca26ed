//! Tests that, on a healthy network, forwarded proposals have definite outcomes, just like the leader's own.

use quorate_node::{Outcome, Ticket};

use super::*;

fn next(node: NodeId) -> NodeId {
    NodeId(node.0 % 3 + 1)
}

/// Returns how many of the commands were applied. All others must have been refused.
fn count_applied(tickets: Vec<Ticket<usize>>) -> usize {
    let outcomes: Vec<_> = tickets.into_iter().map(outcome).collect();
    assert_eq!(outcomes.iter().find(|outcome| matches!(outcome, Outcome::Unknown(_))), None);
    outcomes.into_iter().filter_map(Outcome::applied).count()
}

#[test]
fn outcomes_are_definite_during_transfers() {
    simulate(|| {
        let (nodes, mut leader) = over_tcp(&defaults(), |_| {});
        let mut applied = 0;
        for _ in 0..10 {
            let transfer = nodes.handle(leader).transfer_leader(next(leader));
            let mut tickets = Vec::new();
            for _ in 0..30 {
                tickets.extend(nodes.ids().map(|id| nodes.handle(id).propose("x")));
                sleep(MILLISECOND / 10);
            }
            assert_eq!(outcome(transfer), Outcome::Applied(()));
            applied += count_applied(tickets);
            leader = nodes.leader();
        }
        assert_eq!(nodes.agree().len(), applied);
    });
}

#[test]
fn outcomes_are_definite_when_the_leader_goes_down() {
    simulate(|| {
        let (mut nodes, leader) = over_tcp(&defaults(), |_| {});
        drop(nodes.take(leader));
        let ticket = nodes.handle(next(leader)).propose("x");
        sleep(TICK);
        nodes.sites[&leader].run(|site| site.transport.stop());
        assert_eq!(count_applied(vec![ticket]), 0);
    });
}

#[test]
fn outcomes_are_definite_when_send_queue_overflows() {
    simulate(|| {
        throttle(1_000_000_000 / 8);
        let (nodes, leader) = over_tcp(&defaults(), |_| {});
        let command = bytes::Bytes::from("x".repeat(1 << 20));
        let tickets = (0..80).map(|_| nodes.handle(next(leader)).propose(command.clone())).collect();
        let applied = count_applied(tickets);
        assert!((60..80).contains(&applied), "{applied}");
    });
}

#[test]
fn outcome_is_definite_behind_a_backlog_of_the_leader() {
    simulate(|| {
        throttle(100_000_000 / 8);
        let (nodes, leader) = over_tcp(&defaults(), |_| {});
        let backlog = nodes.handle(leader).propose_all(vec!["x".repeat(1 << 20); 25]);
        sleep(TICK);
        assert_eq!(nodes.apply(next(leader), "x"), 26);
        outcome(backlog).applied().unwrap();
    });
}

/// This is a limit that the guide lists.
#[test]
fn transfer_fails_behind_a_backlog_that_takes_longer_than_an_election_timeout() {
    simulate(|| {
        throttle(100_000_000 / 8);
        let (nodes, leader) = over_tcp(&defaults(), |_| {});
        let backlog = nodes.handle(leader).propose_all(vec!["x".repeat(1 << 20); 10]);
        assert!(matches!(outcome(nodes.handle(leader).transfer_leader(next(leader))), Outcome::Rejected(_)));
        outcome(backlog).applied().unwrap();
    });
}
