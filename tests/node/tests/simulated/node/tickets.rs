//! Tests the four ways to get a ticket's outcome: blocking, polling, awaiting and a callback.

use quorate_simulated_os::os::channel::unbounded;

use super::*;

#[test]
fn outcome_is_waited_for_polled_awaited_or_passed_to_a_callback() {
    simulate(|| {
        let nodes = Nodes::start(1);
        let handle = nodes.handle(N1);

        assert_eq!(handle.propose("wait").wait(TIMEOUT).unwrap(), Outcome::Applied(1));

        let mut ticket = handle.propose("poll");
        assert_eq!(eventually("it is there", || ticket.try_take()), Outcome::Applied(2));
        assert_eq!(ticket.try_take(), None, "an outcome can be taken once");

        assert_eq!(block_on(handle.propose("await")), Outcome::Applied(3));

        let (told, outcomes) = unbounded();
        let tell = move |outcome| told.send(outcome).unwrap();
        handle.propose("call").on_done(tell.clone());
        handle.propose("call at once").on_done(tell.clone());
        assert_eq!(outcomes.recv_timeout(TIMEOUT), Ok(Outcome::Applied(4)));
        assert_eq!(outcomes.recv_timeout(TIMEOUT), Ok(Outcome::Applied(5)));

        let ticket = handle.propose("call late");
        assert_eq!(nodes.apply(N1, "later"), 7);
        ticket.on_done(tell);
        assert_eq!(outcomes.try_recv(), Ok(Outcome::Applied(6)));
    });
}

#[test]
fn wait_that_times_out_returns_the_ticket() {
    simulate(|| {
        let nodes = Nodes::start(3);
        nodes.network.isolate(N1);
        let pending =
            takes(TICK..TICK + MILLISECOND, || nodes.handle(N1).propose("x").wait(TICK).unwrap_err());
        assert_eq!(outcome(pending.ticket), Outcome::Unknown(UnknownReason::Undecided));
    });
}

#[test]
fn wait_times_out_although_the_state_machine_blocks() {
    simulate(|| {
        let nodes = Nodes::start(1);
        (1..=3).for_each(|count| assert_eq!(nodes.apply(N1, "x"), count));
        nodes.journal(N1).gate.close();
        let pending =
            takes(TICK..TICK + MILLISECOND, || nodes.handle(N1).propose("x").wait(TICK).unwrap_err());
        nodes.journal(N1).gate.open();
        assert_eq!(outcome(pending.ticket), Outcome::Applied(4));
    });
}

#[test]
fn callback_does_not_wait_for_its_own_node() {
    simulate(|| {
        let (nodes, (told, results)) = (Nodes::start(1), unbounded());
        let handle = nodes.handle(N1);
        let callback = move |_| told.send(handle.propose("second").wait(Duration::MAX)).unwrap();
        nodes.handle(N1).propose("first").on_done(callback);
        let pending = takes(AT_ONCE, || results.recv_timeout(TIMEOUT).unwrap().unwrap_err());
        assert_eq!(outcome(pending.ticket), Outcome::Applied(2));
    });
}
