//! Tests that independent commands behave the same when they share a batch.

use super::*;
use crate::consensus::Proposal;

fn leader() -> Bench {
    let mut bench = Bench::with_config(1, Config { max_entry_bytes: 1000, ..Config::new(NodeId(1)) });
    bench.handle.campaign();
    bench.run();
    bench
}

fn response<T>(mut ticket: Ticket<T>) -> Option<T> {
    ticket.try_take().unwrap().applied()
}

#[test]
fn consecutive_commands_share_one_event() {
    let mut bench = leader();
    let tickets = ["a", "b", "c"].map(|command| bench.handle.propose(command));
    assert_eq!(bench.main_loop.events.len(), 1);
    bench.run();
    assert_eq!(tickets.map(response), [1, 2, 3].map(Some));
    assert_eq!(bench.handle.totals().commands, 3);
}

#[test]
fn command_does_not_overtake_another_request() {
    let mut bench = leader();
    let first = bench.handle.propose("a");
    drop(bench.handle.propose_all(["b", "c"]));
    let last = bench.handle.propose("d");
    bench.run();
    assert_eq!([first, last].map(response), [1, 4].map(Some));
}

#[test]
fn rejected_command_does_not_affect_its_neighbors() {
    for rejected in ["newer".to_owned(), "x".repeat(1000)] {
        let mut bench = leader();
        let tickets = ["a", &rejected, "b"].map(|command| bench.handle.propose(command.to_owned()));
        bench.run();
        assert_eq!(tickets.map(response), [Some(1), None, Some(2)]);
    }
}

#[test]
fn follower_forwards_each_command_as_a_batch_of_its_own() {
    let mut bench = Bench::new(3);
    bench.deliver(Bench::heartbeat());
    bench.propose(3);
    bench.run();
    let message = bench.sent.0.lock().pop().unwrap().message;
    let Message::Propose { proposals, .. } = message else { panic!("{message}") };
    assert_eq!(Proposal::batches(&proposals).count(), 3);
}

#[test]
fn commands_that_the_loop_never_takes_are_rejected() {
    let mut bench = leader();
    bench.stop();
    let tickets = ["a", "b"].map(|command| bench.handle.propose(command));
    bench.run();
    for mut ticket in tickets {
        assert_eq!(ticket.try_take(), Some(Outcome::rejected(RejectionReason::Stopped, None)));
    }
}
