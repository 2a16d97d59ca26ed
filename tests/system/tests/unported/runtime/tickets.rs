//! The four ways to learn an outcome.

use std::time::Duration;

use crossbeam_channel::unbounded;
use quorate::node::Outcome;

use crate::{
    executor::block_on,
    runtime::cluster::{Cluster, PATIENCE, eventually, options, outcome},
};

#[test]
fn an_outcome_is_waited_for_polled_awaited_or_called_for() {
    let cluster = Cluster::start(1, options());
    let handle = cluster.handle(cluster.leader());

    assert_eq!(handle.propose("wait").wait(PATIENCE).unwrap(), Outcome::Applied(1));

    let mut ticket = handle.propose("poll");
    assert_eq!(eventually("it is there", || ticket.try_take()), Outcome::Applied(2));
    assert_eq!(ticket.try_take(), None, "an outcome can be taken once");

    assert_eq!(block_on(handle.propose("await")), Outcome::Applied(3));

    let (told, outcomes) = unbounded();
    let tell = move |outcome| told.send(outcome).unwrap();
    handle.propose("call").on_done(tell.clone());
    handle.propose("call at once").on_done(tell.clone());
    assert_eq!(outcomes.recv_timeout(PATIENCE), Ok(Outcome::Applied(4)));
    assert_eq!(outcomes.recv_timeout(PATIENCE), Ok(Outcome::Applied(5)));

    let ticket = handle.propose("call late");
    assert_eq!(outcome(handle.propose("later")), Outcome::Applied(7));
    ticket.on_done(tell);
    assert_eq!(outcomes.recv_timeout(PATIENCE), Ok(Outcome::Applied(6)));
}

#[test]
fn a_ticket_that_is_still_pending_comes_back() {
    let cluster = Cluster::start(3, options());
    let leader = cluster.leader();
    cluster.network.isolate(leader);
    let pending = cluster.handle(leader).propose("x").wait(Duration::from_millis(1)).unwrap_err();
    assert!(matches!(outcome(pending.ticket), Outcome::Unknown(_) | Outcome::NotAccepted(_)));
}

#[test]
fn a_callback_does_not_wait_for_its_own_node() {
    let cluster = Cluster::start(1, options());
    let (handle, (told, results)) = (cluster.handle(cluster.leader()), unbounded());
    // If the outcome is there already, this thread makes the callback, and may wait.
    let later = eventually("the applier makes a callback", || {
        let (inner, told) = (handle.clone(), told.clone());
        handle
            .propose("first")
            .on_done(move |_| told.send(inner.propose("second").wait(Duration::MAX)).unwrap());
        results.recv_timeout(PATIENCE).unwrap().err()
    });
    assert!(matches!(outcome(later.ticket), Outcome::Applied(_)));
}
