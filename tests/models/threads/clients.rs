//! Clients wait for request outcomes while the node responds, stops or panics. Each client gets exactly one
//! outcome, and none waits forever.

use std::{
    future::Future as _,
    ops::ControlFlow,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use loom::thread::{self, park};

use crate::{
    env::{
        sync::{AtomicUsize, Ordering},
        thread::{Thread, current},
    },
    explore,
    runtime::{Completion, Outcome, RejectionReason, StillPending, Ticket, UnknownReason, Waiter},
    util::notifier::Notifier,
};

/// Longer than any test. No time passes here.
const TIMEOUT: Duration = Duration::from_secs(1);

const STOPPED: Outcome<u32> = Outcome::rejected(RejectionReason::Stopped, None);

/// Explores one client, which receives the outcome of its request with `wait`, and a thread of the node, which does
/// `answer`.
fn one_client(answer: fn(Completion<u32>), wait: fn(Ticket<u32>) -> Outcome<u32>, expected: &Outcome<u32>) {
    let expected = expected.clone();
    explore(3, move || {
        let (completion, ticket) = Completion::ticket();
        let node = thread::spawn(move || answer(completion));
        assert_eq!(wait(ticket), expected);
        node.join().unwrap();
    });
}

fn wait(ticket: Ticket<u32>) -> Outcome<u32> {
    ticket.wait(TIMEOUT).unwrap()
}

/// Gives up once, and then waits for the same outcome again.
fn wait_again(ticket: Ticket<u32>) -> Outcome<u32> {
    match ticket.wait(Duration::ZERO) {
        Ok(outcome) => outcome,
        Err(StillPending { ticket }) => wait(ticket),
    }
}

/// Awaits the outcome as a task. Its executor changes the waker between two polls.
fn poll(ticket: Ticket<u32>) -> Outcome<u32> {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut ticket = pin!(ticket);
    if let Poll::Ready(outcome) = ticket.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        return outcome;
    }
    let waker = Waker::from(Arc::new(Unpark(current())));
    loop {
        match ticket.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(outcome) => return outcome,
            Poll::Pending => park(),
        }
    }
}

/// Sets a callback, and waits until it was called.
fn call(ticket: Ticket<u32>) -> Outcome<u32> {
    let (told, client) = (Arc::new(Mutex::new(None)), current());
    let answer = Arc::clone(&told);
    ticket.on_done(move |outcome| {
        assert!(answer.lock().unwrap().replace(outcome).is_none(), "the callback was called twice");
        client.unpark();
    });
    loop {
        if let Some(outcome) = told.lock().unwrap().take() {
            return outcome;
        }
        park();
    }
}

#[test]
fn every_wait_method_receives_outcome() {
    for wait in [wait, wait_again, poll, call] {
        one_client(|completion| completion.complete(Outcome::Applied(7)), wait, &Outcome::Applied(7));
    }
}

#[test]
fn client_is_notified_when_node_stops_or_panics() {
    for wait in [wait, wait_again, poll, call] {
        one_client(drop, wait, &STOPPED);
        let in_doubt = |mut completion: Completion<u32>| {
            completion.mark_in_doubt();
            drop(completion);
        };
        one_client(in_doubt, wait, &Outcome::Unknown(UnknownReason::Stopped));
    }
}

/// The applier answers the first command of a batch, while the main loop stops and drops the second.
#[test]
fn batch_completed_by_two_threads_fills_ticket_once() {
    explore(3, || {
        let (completion, ticket) = Completion::ticket();
        let mut rest = Waiter::new::<u32>(2, |outcomes| completion.fill(outcomes.all()));
        let first = rest.split_front(1);
        let applier = thread::spawn(move || drop(first.complete([Outcome::Applied(7_u32)])));
        let main_loop = thread::spawn(move || drop(rest));
        let partly = Outcome::Unknown(UnknownReason::PartlyApplied { applied: 1 });
        assert_eq!(ticket.wait(TIMEOUT).unwrap(), partly);
        applier.join().unwrap();
        main_loop.join().unwrap();
    });
}

/// For example, a client waits until the node has a leader, or until it has stopped.
#[test]
fn status_waiter_misses_no_notification() {
    explore(3, || {
        let node = Arc::new((Notifier::default(), AtomicUsize::new(0)));
        let clients = [1, 2].map(|awaited| {
            let node = Arc::clone(&node);
            thread::spawn(move || {
                let (notifier, status) = &*node;
                notifier.wait_for(|| match status.load(Ordering::Relaxed) {
                    status if status >= awaited => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(TIMEOUT),
                });
            })
        });
        let (notifier, status) = &*node;
        for change in 1..=2 {
            status.store(change, Ordering::Relaxed);
            notifier.notify();
        }
        clients.into_iter().for_each(|client| client.join().unwrap());
    });
}
