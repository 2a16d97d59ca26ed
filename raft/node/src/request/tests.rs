//! Tests for batched requests that share one ticket.

use super::batch::Waiter;
use crate::{Outcome, RejectionReason, UnknownReason, tests::many};

fn rejected() -> Outcome<u64> {
    Outcome::rejected(RejectionReason::Overwritten, None)
}

/// Returns the combined outcome of several requests whose individual outcomes arrive in reverse order.
fn told(outcomes: Vec<Outcome<u64>>) -> Outcome<Vec<u64>> {
    let (mut rest, mut ticket) = many(outcomes.len());
    let clients: Vec<_> = outcomes.iter().map(|_| rest.split_front(1)).collect();
    assert_eq!(rest.count(), 0);
    for (client, outcome) in clients.into_iter().zip(outcomes).rev() {
        assert!(ticket.try_take().is_none(), "a request is still pending");
        drop(client.complete([outcome]));
    }
    ticket.try_take().expect("all requests have completed")
}

#[test]
fn responses_are_in_command_order() {
    assert_eq!(told([5, 7, 9].map(Outcome::Applied).into()), Outcome::Applied(vec![5, 7, 9]));
}

#[test]
fn batch_is_rejected_only_if_none_of_its_commands_took_effect() {
    assert_eq!(told(vec![rejected(), rejected()]), Outcome::rejected(RejectionReason::Overwritten, None));
    assert_eq!(
        told(vec![Outcome::Applied(5), Outcome::Applied(7), rejected()]),
        Outcome::Unknown(UnknownReason::PartlyApplied { applied: 2 })
    );
    let unknown = Outcome::Unknown(UnknownReason::Undecided);
    assert_eq!(told(vec![rejected(), unknown]), Outcome::Unknown(UnknownReason::Undecided));
}

#[test]
fn dropped_batch_is_rejected_as_stopped() {
    let (completion, mut ticket) = many::<u64>(2);
    drop(completion);
    assert_eq!(ticket.try_take(), Some(Outcome::rejected(RejectionReason::Stopped, None)));
}

#[test]
fn split_waiter_takes_one_response_per_request() {
    let (mut rest, mut ticket) = many::<i32>(5);
    let mut responses = 1..;
    let mut respond = |part: Waiter| drop(part.complete(responses.by_ref().map(Outcome::Applied)));
    assert_eq!(rest.split_front(0).count(), 0);
    respond(rest.split_front(2));
    assert_eq!((rest.count(), ticket.try_take()), (3, None));
    respond(rest.split_front(9));
    assert_eq!((rest.count(), responses.next()), (0, Some(6)));
    drop(rest);
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(vec![1, 2, 3, 4, 5])));
}

#[test]
fn dropped_batch_that_is_in_doubt_has_an_unknown_outcome() {
    let (mut rest, mut ticket) = many::<i32>(3);
    rest.mark_in_doubt();
    drop(rest.split_front(1).complete([Outcome::Applied(1)]));
    drop(rest);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
}
